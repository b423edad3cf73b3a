"""Asks Git which commit a project's files are from."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

from proto.releases_pb2 import GitCommit

ANSWER_SECONDS_MAX = 10.0


def commit_of(folder: Path) -> GitCommit | None:
    """Returns the checked-out commit, or None if there is no repository or Git is missing or fails."""
    resolved = folder.resolve()
    if not any(os.path.lexists(parent / ".git") for parent in (resolved, *resolved.parents)):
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


def _git(folder: Path, *arguments: str) -> str | None:
    command = ["git", "--no-optional-locks", "-c", "core.fsmonitor=false", "-C", str(folder), *arguments]
    try:
        result = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=ANSWER_SECONDS_MAX, check=True
        )
    except (OSError, subprocess.SubprocessError):
        return None
    return result.stdout.decode(errors="replace")
