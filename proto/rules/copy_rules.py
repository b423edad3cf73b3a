"""Decides where a copied file or folder goes, by the rules of `docker cp`, in both directions. Pure.

See https://docs.docker.com/reference/cli/docker/container/cp/. One rule differs: an existing folder keeps its mode and
owner.
"""

from __future__ import annotations

import enum
import posixpath
from dataclasses import dataclass


class DestinationState(enum.Enum):
    """Says what exists at a destination, after following links."""

    NOTHING = "nothing"
    FILE = "file"
    FOLDER = "folder"


class CopyRefused(Exception):
    """Reports why a copy is not possible, and what to do."""

    def __init__(self, message: str) -> None:
        super().__init__(printable(message))


def printable(text: str) -> str:
    """Escapes unprintable characters for messages. File names need not be UTF-8, and may hold control characters."""
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)


@dataclass(frozen=True)
class ResolvedDestination:
    """Says where a copy goes: into the existing `folder`, with its top entry renamed to `name`.

    An empty `name` drops the top entry, and copies only its contents.
    """

    folder: str
    name: str


def takes_contents(source: str) -> bool:
    """Returns whether the source is written as "DIR/.", which means only the folder's contents."""
    return source == "." or source.endswith("/.")


def resolve_destination(
    destination: str, present: DestinationState, name: str, folder: bool, contents: bool
) -> ResolvedDestination:
    """Returns where a copy goes. Raises CopyRefused.

    `name` is the source's base name, `folder` says whether it is a folder, and `contents` whether only its contents are
    copied. `present` is what exists at `destination`.
    """
    if present is DestinationState.FOLDER:
        return ResolvedDestination(destination, "" if contents and folder else name)
    meant_as_folder = destination.endswith(("/", "/."))
    destination_path = destination.rstrip("/").removesuffix("/.") or "/"
    if present is DestinationState.FILE and folder:
        raise CopyRefused(f"{destination} is a file, and a folder cannot be copied over it")
    if present is DestinationState.FILE and meant_as_folder:
        raise CopyRefused(f"{destination_path} is no folder; leave the slash out to replace it")
    if present is DestinationState.NOTHING and meant_as_folder and not folder:
        raise CopyRefused(f"there is no folder {destination_path}; make it first, or leave the slash out")
    return ResolvedDestination(
        posixpath.dirname(destination_path) or ("/" if destination_path.startswith("/") else "."),
        posixpath.basename(destination_path),
    )


def parts_of(name: str) -> list[str]:
    """Splits an entry's name into path components. Raises CopyRefused if one of them is ".."."""
    parts = [part for part in name.split("/") if part not in ("", ".")]
    if ".." in parts:
        raise CopyRefused(f"the archive's entry {name!r} leads upwards")
    return parts
