"""Folders of a pool that hold data which tasks have written, and that the cluster does not ask this host for."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Collection
from pathlib import Path

from proto.storage_pb2 import UnusedData, VolumeFind
from storage.replica import ASIDE_PREFIX, find_in
from storage.trees import is_empty
from storage.volumes import DESCRIPTION

NAME_CHARACTERS_MAX = 128


def unused_in(pool: Path, known: Collection[str]) -> list[UnusedData]:
    """`known`: ids of volumes. Blocking. Raises OSError."""
    found = []
    # Ids of anonymous volumes have a dash, and other entries a dot.
    for folder in sorted(each for each in pool.iterdir() if each.name.isalnum() and each.name not in known):
        if not folder.is_dir():
            continue
        find = find_in(folder)
        if find.kind != VolumeFind.KIND_DATA or ((folder / "data").is_dir() and is_empty(folder / "data")):
            continue
        find.volume_id = folder.name
        found.append(data := UnusedData(find=find, path=str(folder)))
        with contextlib.suppress(OSError, ValueError, TypeError, KeyError):  # its id may still tell whose it is
            described = json.loads((folder / DESCRIPTION).read_text())
            data.app, data.name = described["app"][:NAME_CHARACTERS_MAX], described["name"][:NAME_CHARACTERS_MAX]
    for folder in sorted(pool.glob(f"{ASIDE_PREFIX}*-*")):
        volume_id = folder.name.removeprefix(ASIDE_PREFIX).partition("-")[0]
        found.append(UnusedData(path=str(folder), set_aside_of=volume_id))
    return found
