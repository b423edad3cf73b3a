"""Loads this host's CDI (Container Device Interface) specifications and reports those that are unusable.

As in the CDI library, a later folder overrides an earlier one, and a device defined twice in one folder is ignored.
Hooks run as root and mounts expose host files, so a specification is trusted only if nobody but root can write to the
file or to the folders above it.
"""

from __future__ import annotations

import os
import stat
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from runtime.cdi.model import SPEC_DEVICES_MAX, CdiDevice, CdiEdits, CdiFault, CdiNode, CdiSpec
from runtime.cdi.parse import JSON_BYTES_MAX, parse
from runtime.errors import InvalidRequest

FOLDERS = (Path("/etc/cdi"), Path("/var/run/cdi"))  # where the CDI library looks
FILES_MAX = 128  # per folder
SUFFIXES = (".json", ".yaml")

_FileState = tuple[str, int, int, int, int, int, int]


@dataclass(frozen=True)
class CdiRegistry:
    """Holds the devices of all specifications, keyed and sorted by "kind=name"."""

    devices: Mapping[str, CdiDevice] = field(default_factory=dict)
    specs: Mapping[str, CdiSpec] = field(default_factory=dict)  # by device name
    problems: tuple[str, ...] = ()

    def edits_of(self, names: Sequence[str], folders: Sequence[Path]) -> CdiEdits:
        """Returns the edits for these devices, including each file's common edits once.

        Raises InvalidRequest if a device is missing.
        """
        all_edits: list[CdiEdits] = []
        seen_paths: set[Path] = set()
        for name in names:
            device = self.devices.get(name)
            if device is None:
                where = ", ".join(map(str, folders))
                raise InvalidRequest(f"device {name} is not there any more: no CDI specification in {where} has it")
            spec = self.specs[name]
            if spec.path not in seen_paths:
                seen_paths.add(spec.path)
                all_edits.append(spec.edits)
            all_edits.append(device.edits)
        return CdiEdits(
            environment=tuple(line for edits in all_edits for line in edits.environment),
            nodes=tuple(node for edits in all_edits for node in edits.nodes),
            mounts=tuple(mount for edits in all_edits for mount in edits.mounts),
            hooks=tuple(hook for edits in all_edits for hook in edits.hooks),
            groups=tuple(dict.fromkeys(group for edits in all_edits for group in edits.groups)),
        )


class CdiFolders:
    """Caches the specifications until a file changes. `look` is thread-safe."""

    def __init__(self, folders: Sequence[Path] = FOLDERS) -> None:
        self.folders = tuple(folders)
        self._lock = threading.Lock()
        self._file_states: list[_FileState] | None = None
        self._registry = CdiRegistry()

    def look(self) -> CdiRegistry:
        """Returns the registry, reloading it if any file has changed. Blocks, so call it in a thread."""
        with self._lock:
            file_states = [state for folder in self.folders for state in _file_states_in(folder)]
            if file_states != self._file_states:
                self._registry = read(self.folders)
                self._file_states = file_states
            return self._registry


def read(folders: Sequence[Path]) -> CdiRegistry:
    """Reads the folders, given in order of rising priority. Reports and skips invalid files. Blocks."""
    problems: list[str] = []
    spec_by_device: dict[str, CdiSpec] = {}
    clashes: list[str] = []
    for folder in folders:
        folder_specs: dict[str, CdiSpec] = {}
        duplicates: dict[str, CdiSpec] = {}
        for spec in _specs(folder, problems):
            for device in spec.devices:
                if device.full_name in folder_specs:
                    duplicates.setdefault(device.full_name, spec)
                folder_specs.setdefault(device.full_name, spec)
        # A definition in this folder settles a clash in an earlier one.
        clashes = [clash for clash in clashes if clash.partition(" ")[0] not in folder_specs]
        for name, other_spec in duplicates.items():
            clashes.append(f"{name} is both in {folder_specs[name].path} and in {other_spec.path}: neither counts")
        spec_by_device.update(folder_specs)
        for name in duplicates:
            del spec_by_device[name]
    if len(spec_by_device) > SPEC_DEVICES_MAX:
        problems.append(f"there are {len(spec_by_device)} devices; {SPEC_DEVICES_MAX} of them count")
        spec_by_device = dict(sorted(spec_by_device.items())[:SPEC_DEVICES_MAX])
    devices = {
        name: next(device for device in spec.devices if device.full_name == name)
        for name, spec in sorted(spec_by_device.items())
    }
    return CdiRegistry(devices, spec_by_device, tuple(problems + clashes))


def missing_device_file(device: CdiDevice) -> CdiNode | None:
    """Returns a device file that the device needs and the host lacks, if any. Blocks."""
    return next((node for node in device.edits.nodes if not node.complete and not _is_device(node.host_path)), None)


def _is_device(path: str) -> bool:
    try:
        mode = Path(path).stat().st_mode
    except OSError:
        return False
    return stat.S_ISCHR(mode) or stat.S_ISBLK(mode) or stat.S_ISFIFO(mode)


def _specs(folder: Path, problems: list[str]) -> list[CdiSpec]:
    try:
        real_path = Path(os.path.realpath(folder))
        names = sorted(path.name for path in real_path.iterdir() if path.suffix in SUFFIXES)
    except FileNotFoundError:
        return []
    except OSError as error:
        problems.append(f"{folder} cannot be read: {error.strerror}")
        return []
    if len(names) > FILES_MAX:
        problems.append(f"{folder} has more than {FILES_MAX} files; the first ones by name count")
    specs = []
    for name in names[:FILES_MAX]:
        try:
            specs.append(parse(_read_trusted(real_path / name), folder / name))
        except CdiFault as error:
            problems.append(f"{folder / name}: {error}")
        except OSError as error:
            problems.append(f"{folder / name} cannot be read: {error.strerror}")
        except Exception as error:  # the YAML library raises undocumented exceptions
            problems.append(f"{folder / name} cannot be understood: {' '.join(str(error).split())[:200]}")
    return specs


def _read_trusted(path: Path) -> bytes:
    """Reads a file, following symlinks. Raises CdiFault if anybody but root could have written it."""
    real_path = Path(os.path.realpath(path))
    for parent in real_path.parents:
        info = parent.stat()
        sticky = info.st_mode & stat.S_ISVTX and info.st_uid == 0  # others cannot replace root's entries
        if not _only_root_can_write(info) and not (sticky and parent != real_path.parent):
            raise CdiFault(f"others than root may write in {parent}: it does not count")
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC | os.O_NONBLOCK  # a FIFO would make it wait
    with os.fdopen(os.open(real_path, flags), "rb") as file:
        info = os.fstat(file.fileno())
        if not stat.S_ISREG(info.st_mode):
            raise CdiFault("it is not a file")
        if not _only_root_can_write(info):
            raise CdiFault("others than root may write it: it does not count; give it to root, mode 0644")
        return file.read(JSON_BYTES_MAX + 1)


def _only_root_can_write(info: os.stat_result) -> bool:
    return info.st_uid in (0, os.geteuid()) and not info.st_mode & (stat.S_IWGRP | stat.S_IWOTH)


def _file_states_in(folder: Path) -> list[_FileState]:
    """Returns the file metadata used to detect changes."""
    states = []
    try:
        names = sorted(path for path in folder.iterdir() if path.suffix in SUFFIXES)
        for path in [folder, *names[:FILES_MAX]]:
            info = path.stat()
            times = info.st_mtime_ns, info.st_ctime_ns  # too coarse to reveal every chmod or chown
            states.append((str(path), info.st_ino, info.st_size, info.st_mode, info.st_uid, *times))
    except OSError as error:
        states.append((str(folder), error.errno or 0, 0, 0, 0, 0, 0))
    return states
