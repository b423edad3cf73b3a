"""Resolves the local paths in Compose files.

Symlinks are never followed, so a linked folder gives the project the link's name. Paths use "/" even on Windows.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path


def working_folder(environment: Mapping[str, str]) -> str:
    """Returns the working folder, preferring the shell's PWD, which preserves symlinks."""
    shell_pwd = environment.get("PWD", "")
    try:
        if Path(shell_pwd).is_absolute() and Path(shell_pwd).samefile("."):
            return shell_pwd
    except OSError:
        pass
    return Path.cwd().as_posix()


def join_path(folder: str, path: str) -> str:
    """Returns `path` resolved against `folder` and normalised."""
    joined = os.path.normpath(os.path.join(folder or "/", path))  # noqa: PTH118 - strings throughout
    return (joined[1:] if joined.startswith("//") else joined).replace(os.sep, "/")


def folder_of(path: str) -> str:
    return Path(path).parent.as_posix()


def absolute(text: str, folder: str, home: str) -> str:
    """Expands "~" and resolves a relative path against `folder`. Empty and absolute paths are unchanged."""
    if text.startswith("~"):
        return join_path(home, text[1:].lstrip("/" + os.sep))
    return text if not text or text.startswith("/") else join_path(folder, text)
