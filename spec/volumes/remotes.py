"""Which servers and which folder a mount of a network file system reaches. Pure.

Permissions are given for these, so sources and options must be read here as the file system's client reads them.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable
from dataclasses import dataclass

from proto.objects_pb2 import Mount
from proto.rules.container_rules import remote_option_problem
from spec.kinds import one_of

CEPH, GLUSTER = "ceph", "glusterfs"
GLUSTER_BACKUPS = "backup-volfile-servers"
# Options of mount(8) that are flags of the system call, with their bits in <sys/mount.h>.
FLAGS = {
    "ro": 0x1,
    "nosuid": 0x2,
    "nodev": 0x4,
    "noexec": 0x8,
    "sync": 0x10,
    "noatime": 0x400,
    "nodiratime": 0x800,
    "relatime": 0x200000,
    "rw": 0,
    "defaults": 0,
    "_netdev": 0,
}
# Its client is a program that runs as root, and many of its other options name files of the host.
_GLUSTER_OPTIONS = {
    GLUSTER_BACKUPS: "=.+",
    "acl": "",
    "attribute-timeout": "=[0-9.]+",
    "direct-io-mode": "=(enable|disable|auto)",
    "entry-timeout": "=[0-9.]+",
    "negative-timeout": "=[0-9.]+",
}
_ELSEWHERE = frozenset(["source", "unc", "path", "target", "prefixpath", "sep", "mon_addr"])
_HOST_FILES = frozenset(["secretfile", "conf"])
_HOST = r"(?:\w[\w.-]*|\[[\w:.%-]+\])"
_ADDRESS = r"[\w:][\w:.%-]*"
_MONITOR = rf"{_HOST}(?::[0-9]+)?"


@dataclass(frozen=True)
class Protocol:
    scheme: str  # in permissions
    form: str  # of a source, for people
    source: str  # a pattern with two groups: servers and path
    instead: tuple[str, ...] = ()  # options that replace the source's server
    besides: tuple[str, ...] = ()  # options that name further servers


_NFS = Protocol("nfs", "SERVER:/PATH, or :/PATH with addr=SERVER", rf"({_HOST}?):(.*)", ("addr",), ("mountaddr",))
_SMB = Protocol("cifs", "//SERVER/SHARE", r"//([^/]+)(/.+)", ("addr", "ip"))
PROTOCOLS = {
    "nfs": _NFS,
    "nfs4": _NFS,
    "cifs": _SMB,
    "smb3": _SMB,
    CEPH: Protocol(CEPH, "MONITOR[:PORT],...:/PATH", rf"({_MONITOR}(?:,{_MONITOR})*):(/.*)"),
    GLUSTER: Protocol(GLUSTER, "SERVER:/VOLUME[/PATH]", rf"({_HOST}):(/?\w[\w-]*(?:/[^,]*)?)", (), (GLUSTER_BACKUPS,)),
}


def split_source(file_system: str, source: str) -> tuple[list[tuple[str, str]], str]:
    """Each server with its ":PORT" or nothing, and the path. Raises ValueError."""
    protocol = PROTOCOLS[file_system]
    found = re.fullmatch(protocol.source, source.replace("\\", "/") if protocol is _SMB else source)
    if not found or "\0" in source or ".." in found[2].split("/"):
        raise ValueError(f"has the device {source!r}; {file_system} needs {protocol.form}, without '..'")
    servers = re.findall(rf"({_HOST})(:[0-9]+)?", found[1]) if file_system == CEPH else [(found[1], "")]
    return [(host.strip("[]"), port) for host, port in servers], posixpath.normpath(f"/{found[2].lstrip('/')}")


def servers_in(options: Iterable[str], names: tuple[str, ...]) -> list[str]:
    """Those that the options of these names give."""
    found: list[str] = []
    for name, _, value in (option.partition("=") for option in options):
        if name in names:
            found += value.split(":") if name == GLUSTER_BACKUPS else [value]
    return found


def remote_names(mount: Mount) -> list[str]:
    """What must be allowed: "nfs://192.0.2.1/export" for each server. Parts stand for all below them, as in paths."""
    try:
        servers, path = _reached(mount)
    except ValueError:  # no host mounts it
        return [f"{mount.file_system}://"]
    return [f"{PROTOCOLS[mount.file_system].scheme}://{server}{path}".rstrip("/") for server in servers]


def remote_problem(mount: Mount) -> str:
    """Empty where it reaches nothing but its `remote_names`."""
    try:
        _reached(mount)
    except ValueError as error:
        return str(error)
    problems = (remote_option_problem(each) or _option_problem(mount.file_system, each) for each in mount.options)
    return next((f"has in o: {problem}" for problem in problems if problem), "")


def _reached(mount: Mount) -> tuple[list[str], str]:
    protocol = PROTOCOLS.get(mount.file_system)
    if protocol is None:
        raise ValueError(f"has the file system {mount.file_system!r}, which is not {one_of(PROTOCOLS)}")
    named, path = split_source(mount.file_system, mount.source)
    servers = servers_in(mount.options, protocol.instead) or [host for host, _ in named]
    servers += servers_in(mount.options, protocol.besides)
    for server in servers:
        if not re.fullmatch(_ADDRESS, server):
            raise ValueError(f"has the server {server!r}, which is no name or address; write {protocol.form}")
    return list(dict.fromkeys(servers)), path


def _option_problem(file_system: str, option: str) -> str:
    name = option.partition("=")[0]
    if name in _ELSEWHERE:
        return f"{name} could change what is mounted; say that in device"
    if name in _HOST_FILES:
        return f"{name} names a file of the host, which Fairway does not read"
    if file_system != GLUSTER or option in FLAGS:
        return ""
    if name not in _GLUSTER_OPTIONS:
        return f"{name} is not {one_of(_GLUSTER_OPTIONS)}"
    return "" if re.fullmatch(name + _GLUSTER_OPTIONS[name], option) else f"{option!r} has a wrong value"
