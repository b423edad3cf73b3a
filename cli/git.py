"""Asks Git which commit a project's files are from, and which of them it has."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

from proto.formats.project_folders import is_within
from proto.releases_pb2 import GitCommit

ANSWER_SECONDS_MAX = 10.0


@dataclass(frozen=True)
class TrackedFiles:
    """Holds paths relative to the folder that was asked for."""

    paths: set[bytes]
    uncommitted: set[bytes]  # those that may differ from the last commit


def commit_of(folder: Path) -> GitCommit | None:
    """Returns the checked-out commit, or None if there is no repository or Git is missing or fails."""
    resolved = folder.resolve()
    if not is_in_repository(resolved):
        return None
    head = _git(resolved, "log", "-1", "--no-show-signature", "--encoding=UTF-8", "--format=%H %ct %s")
    status = _git(resolved, "status", "--porcelain", "--untracked-files=no") if head else None
    if not head or status is None:
        return None
    identifier, unix_s, subject = head.split(" ", 2)
    unix_ms = int(unix_s) * 1000 if re.fullmatch(r"[0-9]{1,12}", unix_s) else 0
    return GitCommit(id=identifier, subject=subject.strip(), modified=bool(status), committed_unix_ms=unix_ms)


def common_ancestor(folder: Path, first: str, second: str) -> str | None:
    """Returns the merge base of two commits, or None if this clone cannot determine it."""
    # One of the IDs was supplied by whoever deployed before, so it cannot be trusted.
    if not all(re.fullmatch(r"[0-9a-f]{40,64}", commit) for commit in (first, second)):
        return None
    return (_git(folder, "merge-base", first, second) or "").strip() or None


def is_in_repository(folder: Path) -> bool:
    resolved = folder.resolve()
    return any(os.path.lexists(parent / ".git") for parent in (resolved, *resolved.parents))


def tracked_files(folder: Path) -> TrackedFiles | None:
    """Returns the files that Git tracks in a folder and its submodules, or None if Git is missing or fails."""
    tracked = _paths(folder, "ls-files", "--recurse-submodules")
    if not tracked:
        return None if tracked is None else TrackedFiles(set(), set())
    changed = _paths(folder, "diff", "--name-only", "--no-renames", "--relative", "HEAD")
    flagged = _paths(folder, "ls-files", "-v")
    if changed is None or flagged is None:  # as before the first commit
        return TrackedFiles(tracked, tracked)
    changed |= {line[2:] for line in flagged if not line.startswith(b"H ")}  # Git was told not to look at these
    return TrackedFiles(tracked, {path for path in tracked if is_within(path, changed)})


def ignored_files(folder: Path, paths: Collection[bytes]) -> list[bytes]:
    """Returns those of the paths that Git ignores. They need not exist."""
    given = b"".join(b"./%s\0" % path for path in paths)  # a leading colon would have a meaning
    output = _output(folder, "check-ignore", "--no-index", "--stdin", "-z", given=given) if given else None
    return [path.removeprefix(b"./") for path in (output or b"").split(b"\0") if path]


def known_objects(folder: Path, ids: Collection[str]) -> set[str]:
    """Returns the ids of the objects that this clone has."""
    asked = "".join(f"{each}\n" for each in ids if re.fullmatch(r"[0-9a-f]{40}", each)).encode()
    lines = (_output(folder, "cat-file", "--batch-check", given=asked) or b"").splitlines() if asked else []
    return {line[:40].decode() for line in lines if b" blob " in line}


def _paths(folder: Path, command: str, *arguments: str) -> set[bytes] | None:
    output = _output(folder, command, "-z", *arguments)
    return None if output is None else {*filter(None, output.split(b"\0"))}


def _git(folder: Path, *arguments: str) -> str | None:
    output = _output(folder, *arguments)
    return None if output is None else output.decode(errors="replace")


def _output(folder: Path, *arguments: str, given: bytes = b"") -> bytes | None:
    command = ["git", "--no-optional-locks", "-c", "core.fsmonitor=false", "-C", str(folder), *arguments]
    try:
        return subprocess.run(command, input=given, capture_output=True, timeout=ANSWER_SECONDS_MAX, check=True).stdout
    except (OSError, subprocess.SubprocessError):
        return None
