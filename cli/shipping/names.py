"""Derives volume names from local paths, so that they are the same on every deploy. Pure."""

from __future__ import annotations

import hashlib
import os
import re
from pathlib import Path

_FOLDER = "folder"
_FILE = "file"
_NAME_LENGTH_MAX = 63
_HASH_LENGTH = 6
_PLAIN = re.compile(r"[A-Za-z0-9_-]+")


def volume_name(path: Path, written: str, project: Path, *, file: bool = False) -> str:
    """Returns a path's volume name: folder.data.db for `./data/db`, and file.acme.json for `./acme.json`.

    If the path is too long, has special characters or is outside the project, a hash is appended to keep names unique.
    """
    parts = _parts(path, written, project)
    if file:
        is_plain = len(parts) == 1 and all(map(_PLAIN.fullmatch, parts[0].split(".")))
    else:
        is_plain = bool(parts) and all(map(_PLAIN.fullmatch, parts))
    safe_parts = [re.sub(r"[^A-Za-z0-9._-]+", "-", part).strip(".-") for part in parts]
    name = ".".join([_FILE if file else _FOLDER, *filter(None, safe_parts)])
    if is_plain and len(name) <= _NAME_LENGTH_MAX:
        return name
    digest = hashlib.sha256("/".join(parts).encode(errors="surrogateescape")).hexdigest()[:_HASH_LENGTH]
    return f"{name[: _NAME_LENGTH_MAX - _HASH_LENGTH - 1].rstrip('.-')}-{digest}"


def is_path_volume_name(name: str) -> bool:
    """Returns whether `volume_name` could have produced this name."""
    return re.match(rf"({_FOLDER}|{_FILE})[.-]", name) is not None


def path_of(name: str, project: Path) -> Path | None:
    """Returns the path whose volume has this name, unless the name has a hash."""
    kind, _, rest = name.partition(".")
    path = project.joinpath(*rest.split(".")) if kind == _FOLDER else project / rest
    return path if volume_name(path, ".", project, file=kind == _FILE) == name else None


def _parts(path: Path, written: str, project: Path) -> list[str]:
    """Returns the path's components in a form that does not depend on where the project is checked out."""
    written = written.replace(os.sep, "/")
    if written.startswith("~"):
        return [part for part in written.split("/") if part not in ("", ".")]
    if written.startswith("/") or path.drive != project.drive or Path(written).is_absolute():
        return list(path.parts)
    return [part for part in os.path.relpath(path, project).split(os.sep) if part != "."]  # noqa: PTH206
