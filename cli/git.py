"""Asks Git which commit a project's files are from."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from proto.releases_pb2 import GitCommit

ANSWER_SECONDS_MAX = 10.0


def commit_of(folder: Path) -> GitCommit | None:
    """Returns None outside a repository, and where Git is missing or refuses the repository."""
    resolved = folder.resolve()
    if not any(os.path.lexists(each / ".git") for each in (resolved, *resolved.parents)):
        return None
    head = _git(resolved, "log", "-1", "--no-show-signature", "--encoding=UTF-8", "--format=%H %s")
    status = _git(resolved, "status", "--porcelain", "--untracked-files=no") if head else None
    if not head or status is None:
        return None
    identifier, _, subject = head.strip().partition(" ")
    return GitCommit(id=identifier, subject=subject, modified=bool(status))


def _git(folder: Path, *arguments: str) -> str | None:
    command = ["git", "--no-optional-locks", "-c", "core.fsmonitor=false", "-C", str(folder), *arguments]
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=ANSWER_SECONDS_MAX, check=True
        )
    except (OSError, subprocess.SubprocessError):
        return None
    return done.stdout.decode(errors="replace")
