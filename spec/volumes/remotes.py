"""Determines which servers and which folder a network mount reaches.

An admin grants permission to mount by server and folder, so this module must parse sources and options exactly as the
file system client does.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from proto.objects_pb2 import Mount
from spec.kinds import one_of
from spec.volumes.remote_options import FOLDER_OPTION, RemoteOptions, read_options, text_problem

CEPH = "ceph"
GLUSTER = "glusterfs"
GLUSTER_BACKUPS = "backup-volfile-servers"
# The GlusterFS client runs as root, and many of its other options name files on the host.
_GLUSTER_OPTIONS = {
    GLUSTER_BACKUPS: "=.+",
    "acl": "",
    "attribute-timeout": "=[0-9.]+",
    "direct-io-mode": "=(enable|disable|auto)",
    "entry-timeout": "=[0-9.]+",
    "negative-timeout": "=[0-9.]+",
}
_HELPER_OPTIONS = frozenset(["cred", "credentials"])  # only mount.cifs reads them; the kernel ignores them
_HOST_FILES = frozenset(["secretfile", "conf"])
_HOST = r"(?:\w[\w.-]*|\[[\w:.%-]+\])"
_ADDRESS = r"[\w:][\w:.%-]*"
_MONITOR = rf"{_HOST}(?::[0-9]+)?"


@dataclass(frozen=True)
class Protocol:
    scheme: str  # the URL scheme used in permissions
    form: str  # the syntax of a source, for error messages
    source: str  # a pattern with two groups: servers and path
    instead: tuple[str, ...] = ()  # options that replace the source's server
    besides: tuple[str, ...] = ()  # options that name further servers


_NFS = Protocol("nfs", "SERVER:/PATH, or :/PATH with addr=SERVER", rf"({_HOST}?):(.*)", ("addr",), ("mountaddr",))
SMB = Protocol("cifs", "//SERVER/SHARE", r"//([^/]+)(/.+)", ("addr", "ip"))
PROTOCOLS = {
    "nfs": _NFS,
    "nfs4": _NFS,
    "cifs": SMB,
    "smb3": SMB,
    CEPH: Protocol(CEPH, "MONITOR[:PORT],...:/PATH", rf"({_MONITOR}(?:,{_MONITOR})*):(/.*)"),
    GLUSTER: Protocol(GLUSTER, "SERVER:/VOLUME[/PATH]", rf"({_HOST}):(/?\w[\w-]*(?:/[^,]*)?)", (), (GLUSTER_BACKUPS,)),
}


def split_source(file_system: str, source: str) -> tuple[list[tuple[str, str]], str]:
    """Splits a source into a list of (server, ":PORT" or "") and the path. Raises ValueError."""
    protocol = PROTOCOLS[file_system]
    match = re.fullmatch(protocol.source, source.replace("\\", "/") if protocol is SMB else source)
    if not match or "\0" in source or ".." in match[2].split("/"):
        raise ValueError(f"has the device {source!r}; {file_system} needs {protocol.form}, without '..'")
    servers = re.findall(rf"({_HOST})(:[0-9]+)?", match[1]) if file_system == CEPH else [(match[1], "")]
    return [(host.strip("[]"), port) for host, port in servers], posixpath.normpath(f"/{match[2].lstrip('/')}")


def servers_in(options: Iterable[str], names: tuple[str, ...]) -> list[str]:
    """Returns the servers given by the options in `names`."""
    servers: list[str] = []
    for name, _, value in (option.partition("=") for option in options):
        if name in names:
            servers += value.split(":") if name == GLUSTER_BACKUPS else [value]
    return servers


def remote_names(mount: Mount) -> list[str]:
    """Returns the URLs that the mount needs permission for, such as "nfs://192.0.2.1/export", for each server.

    As with paths, a permission for a prefix covers everything below it.
    """
    try:
        return _urls(mount.file_system, read_options(mount.source, mount.options))
    except ValueError:  # the mount is invalid, so no host will mount it
        return [f"{mount.file_system}://"]


def remote_problem(mount: Mount) -> str:
    """Returns why the mount is invalid or could reach more than its `remote_names`, or ""."""
    options = read_options(mount.source, mount.options)
    try:
        _urls(mount.file_system, options)
    except ValueError as error:
        return str(error)
    problems = [text_problem(mount.options)]
    problems += [_option_problem(mount.file_system, option) for option in options.client]
    return next((f"has in o: {problem}" for problem in problems if problem), "")


def remote_warnings(mount: Mount) -> Iterator[str]:
    """Yields warnings about options that do not have the effect that they suggest."""
    options = read_options(mount.source, mount.options)
    has_misleading_options = bool(options.ignored)
    if PROTOCOLS.get(mount.file_system) is SMB:
        mounted = _smb_path(options.source)
        has_misleading_options = any(
            not f"{mounted}/".startswith(f"{_smb_path(share)}/") for share in _ignored_shares(options)
        )
    if has_misleading_options:
        names = " and ".join(dict.fromkeys(name for name, _ in options.ignored))
        yield f"{mount.target} mounts {options.source}: Linux ignores {names}; put the share and folder into device"
    for name in sorted(_HELPER_OPTIONS & {option.partition("=")[0] for option in options.client}):
        yield f"{mount.target} is mounted without {name}, which only mount.cifs reads; use username and password"


def _urls(file_system: str, options: RemoteOptions) -> list[str]:
    """Returns the URLs of the mounted source and of any shares that ignored options name. Raises ValueError."""
    protocol = PROTOCOLS.get(file_system)
    if protocol is None:
        raise ValueError(f"has the file system {file_system!r}, which is not {one_of(PROTOCOLS)}")
    urls = []
    for source in [options.source, *(_ignored_shares(options) if protocol is SMB else ())]:
        source_servers, path = split_source(file_system, source)
        servers = servers_in(options.client, protocol.instead) or [host for host, _ in source_servers]
        for server in servers + servers_in(options.client, protocol.besides):
            if not re.fullmatch(_ADDRESS, server):
                raise ValueError(f"has the server {server!r}, which is no name or address; write {protocol.form}")
            urls.append(f"{protocol.scheme}://{server}{path}".rstrip("/"))
    return list(dict.fromkeys(urls))


def _ignored_shares(options: RemoteOptions) -> Iterator[str]:
    """Yields the sources that the ignored options describe.

    `unc` replaces the source's server and share, and `prefixpath` replaces its folder.
    """
    parts = _smb_path(options.source).split("/")
    shares = []
    folders = []
    for name, value in options.ignored:
        if name != FOLDER_OPTION and value.replace("\\", "/").startswith("//"):
            shares.append(value)
        else:
            folders.append(value)
    for share in shares or ["//" + "/".join(parts[:2])]:
        depth = _smb_path(share).count("/")
        if depth == 0:  # no share, which split_source refuses
            yield share
        else:
            yield from (f"{share}/{folder}" for folder in folders[-1:] or ["/".join(parts[2:]) if depth == 1 else ""])


def _smb_path(source: str) -> str:
    """Normalizes an SMB source to "server/share/folder"."""
    return "/".join(filter(None, source.replace("\\", "/").split("/")))


def _option_problem(file_system: str, option: str) -> str:
    name = option.partition("=")[0]
    if name == "mon_addr":
        return f"{name} could change what is mounted; say that in device"
    if "," in option and PROTOCOLS[file_system] is not SMB:
        return f"{name} has a comma, which only SMB takes"
    if name in _HOST_FILES:
        return f"{name} names a file of the host, which Fairway does not read"
    if file_system != GLUSTER:
        return ""
    if name not in _GLUSTER_OPTIONS:
        return f"{name} is not {one_of(_GLUSTER_OPTIONS)}"
    return "" if re.fullmatch(name + _GLUSTER_OPTIONS[name], option) else f"{option!r} has a wrong value"
