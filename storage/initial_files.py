"""Records the files with which a volume was first filled, to detect later whether a task has written to it.

The files come from a container image or a Compose project. All functions block.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import json
import stat
from dataclasses import asdict, dataclass
from pathlib import Path

from proto.process import durable
from storage.trees import MEASURED_FILES_MAX, is_empty, walk

RECORD = "initial.json"  # beside the data


@dataclass(frozen=True)
class InitialFiles:
    source: str = ""  # the digest of the image or the project's files
    count: int = 0
    fingerprint: int = 0
    has_files: bool = False  # False if there are only folders


def note(data: Path, source: str) -> None:
    """Records the volume's current files. A volume without this record counts as written."""
    with contextlib.suppress(OSError):
        if (initial := _fingerprint_tree(data, source, MEASURED_FILES_MAX)).count:
            durable.write(data.with_name(RECORD), json.dumps(asdict(initial)).encode())


def read(data: Path) -> InitialFiles:
    try:
        return InitialFiles(**json.loads(data.with_name(RECORD).read_text()))
    except (OSError, ValueError, TypeError):
        return InitialFiles()


def is_unwritten(data: Path) -> bool:
    """Returns whether the volume is known to be empty or unchanged since it was filled."""
    initial = read(data)
    try:
        return is_empty(data) or _fingerprint_tree(data, initial.source, initial.count + 1) == initial
    except OSError:
        return False


def _fingerprint_tree(data: Path, source: str, count_max: int) -> InitialFiles:
    count = fingerprint = 0
    has_files = False
    for path, info in itertools.islice(walk(data), count_max):
        is_folder = stat.S_ISDIR(info.st_mode)
        state = () if is_folder else (info.st_ino, info.st_ctime_ns, info.st_mtime_ns, info.st_size)
        fingerprint ^= int.from_bytes(hashlib.sha256(ascii((path, state)).encode()).digest())
        count += 1
        has_files = has_files or not is_folder
    return InitialFiles(source, count, fingerprint, has_files)
