"""Paths on the machine of whoever reads a Compose file. Links are never followed: the name of a linked folder names the
project. On Windows too they are written with "/"."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path


def working_folder(environment: Mapping[str, str]) -> str:
    """As the shell names it."""
    named = environment.get("PWD", "")
    try:
        if Path(named).is_absolute() and Path(named).samefile("."):
            return named
    except OSError:
        pass
    return Path.cwd().as_posix()


def joined(folder: str, path: str) -> str:
    """`path` as seen from `folder`."""
    found = os.path.normpath(os.path.join(folder or "/", path))  # noqa: PTH118 - strings throughout
    return (found[1:] if found.startswith("//") else found).replace(os.sep, "/")


def folder_of(path: str) -> str:
    return Path(path).parent.as_posix()


def absolute(text: str, folder: str, home: str) -> str:
    """What a file in `folder` means by a path; an empty one, and one that is absolute, stay as they are."""
    if text.startswith("~"):
        return joined(home, text[1:].lstrip("/" + os.sep))
    return text if not text or text.startswith("/") else joined(folder, text)
