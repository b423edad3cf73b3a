"""Identifies a project by fingerprints that are safe to store and equal for all clones of a repository.

It does not run Git, which may not be installed and rejects repositories of other users.
"""

from __future__ import annotations

import contextlib
import hashlib
import re
from collections.abc import Iterable
from pathlib import Path

from proto import objects_pb2
from proto.process.birth_time import birth_time_ns

CONFIG_BYTES_MAX = 1 << 20
_FINGERPRINT_CHARACTERS = 20
_SECTION = re.compile(r'\s*\[\s*(?P<name>[^\s"\]]+)')
_URL = re.compile(r'\s*url\s*=\s*"?(?P<url>[^"\s]+)', re.IGNORECASE)
_SCP_LIKE = re.compile(r"(?:[^@/]+@)?(?P<host>[^:/]+):(?P<path>(?!//).+)")
_WITH_SCHEME = re.compile(r"[a-z0-9+.-]+://(?:[^@/]*@)?(?P<host>[^/:]*)(?::\d+)?/(?P<path>.+)", re.IGNORECASE)


def origin_of(folder: Path, named: bool, machine_id: Path = Path("/etc/machine-id")) -> objects_pb2.Origin:
    """Returns the fingerprints of the project in `folder`.

    `named` means that the project's name was set explicitly, not taken from the folder.
    """
    machine = _read_text(machine_id).strip()
    origin = objects_pb2.Origin(named=named, machine=_fingerprint("machine", machine) if machine else "")
    resolved = folder.resolve()
    with contextlib.suppress(OSError):
        if born_ns := birth_time_ns(resolved):  # a later folder may get the same inode number
            origin.inodes.append(_fingerprint("inode", machine, str(resolved.stat().st_ino), str(born_ns)))
    root = next((parent for parent in (resolved, *resolved.parents) if (parent / ".git").exists()), None)
    remotes = sorted({repository(url) for url in _remotes(root / ".git")}) if root is not None else []
    if root is not None and remotes:
        subfolder = resolved.relative_to(root).as_posix()
        origin.repositories.extend(_fingerprint("repository", remote) for remote in remotes)
        origin.folders.extend(_fingerprint("folder", remote, subfolder) for remote in remotes)
        return origin
    # Include the unresolved path: a symlink such as /srv/app/current keeps its name while its target changes.
    paths = dict.fromkeys([str(resolved), str(folder.absolute())])
    origin.folders.extend(_fingerprint("place", machine, path) for path in paths)
    return origin


def repository(url: str) -> str:
    """Normalizes a Git URL, so that its SSH and HTTPS forms, with or without credentials, are equal."""
    match = _WITH_SCHEME.fullmatch(url) or _SCP_LIKE.fullmatch(url)
    text = f"{match['host']}/{match['path']}" if match else url
    return text.lower().rstrip("/").removesuffix(".git").replace("//", "/")


def _remotes(git_path: Path) -> Iterable[str]:
    """Yields the URLs of a repository's remotes. In worktrees and submodules, `.git` is a file."""
    if git_path.is_file():
        git_path = git_path.parent / _read_text(git_path).partition("gitdir:")[2].strip()
        if common_dir := _read_text(git_path / "commondir").strip():
            git_path = git_path / common_dir
    in_remote = False
    for line in _read_text(git_path / "config").splitlines():
        if section := _SECTION.match(line):
            in_remote = section["name"].lower() == "remote"
        elif in_remote and (match := _URL.match(line)):
            yield match["url"]


def _read_text(path: Path) -> str:
    """Returns the file's text, or "" if it cannot be read."""
    try:
        with path.open("rb") as file:
            return file.read(CONFIG_BYTES_MAX).decode(errors="replace")
    except OSError:
        return ""


def _fingerprint(*parts: str) -> str:
    return hashlib.sha256("\0".join(("fairway", *parts)).encode()).hexdigest()[:_FINGERPRINT_CHARACTERS]
