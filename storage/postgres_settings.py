"""Preserves PostgreSQL's configuration files across a restore, even to another folder or version. Blocking.

`hold_back` moves the files aside while the server initialises its folder and loads the dump, and `put_back` returns
them. No task runs during either call, but tasks have written the files, so no link is followed. `top` is the root
folder of the restored files.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from spec.formatting import names_text
from storage.beneath import opened_folder, opened_top
from storage.server_folders import postgres_folders
from storage.trees import is_empty

FILE_BYTES_MAX = 1 << 20
SHOWN_MAX = 20
NAME_CHARACTERS_MAX = 100
_VERSION = "PG_VERSION"
_MAIN = "postgresql.conf"
_LEFTOVERS = "leftovers"
_AUTH_FILES = ("pg_hba.conf", "pg_ident.conf")
_LOCATIONS = ("data_directory", "hba_file", "ident_file", "external_pid_file")
_PARAMETER_NAME = re.compile(
    r"^#?(\w+) *=", re.MULTILINE | re.ASCII
)  # initdb's file has each parameter, most as comments
_SETTING = re.compile(r"\s*([\w.]+)\s*=?\s*(?:'(/[^']*)')?", re.ASCII)  # the name, and a value that is a path


@dataclass(frozen=True)
class HeldSettings:
    """Lists the PostgreSQL folders in the restored files.

    `folders` had only settings, which were moved aside. Those in `whole` were backed up with all their data, and are
    left in place.
    """

    folders: list[PurePosixPath]
    whole: list[PurePosixPath]


def hold_back(top: Path, is_postgres: bool = False) -> HeldSettings:
    """Moves PostgreSQL folders that contain only settings out of the restored files at `top`.

    Set `is_postgres` if the server that will load the dump is known to be PostgreSQL.
    """
    server_folders = postgres_folders(top)
    if is_postgres and not server_folders and all(map(_is_leftover, top.iterdir())):
        (saved_folder := top.with_name(_LEFTOVERS)).mkdir()
        for path in [*top.iterdir()]:
            path.rename(saved_folder / path.name)
    complete_folders = [path for path in server_folders if os.path.lexists(top / path / "global")]
    folders = [path for path in server_folders if path not in complete_folders]
    for number, folder in enumerate(folders):
        (saved_folder := _saved_settings_path(top, number)).mkdir()
        for path in [*(top / folder).iterdir()]:
            path.rename(saved_folder / path.name)
        if folder.parts:  # some images initialise only a folder that does not exist
            (top / folder).rmdir()
        if folder.parent.name and folder.parent.name == _read(saved_folder / _VERSION).strip():
            # Also remove a parent that is named after the version, such as the 18 in 18/docker. Otherwise another
            # image could not initialise the volume's root.
            with contextlib.suppress(OSError):
                (top / folder.parent).rmdir()
    return HeldSettings(folders, complete_folders)


def put_back(top: Path, settings: HeldSettings) -> list[str]:
    """Replaces the server's new settings with the saved ones. Returns a warning if some could not be put back."""
    new_folders = [path for path in postgres_folders(top) if path not in settings.whole]
    skipped = list[str]()
    for number, folder in enumerate(settings.folders):
        saved_folder = _saved_settings_path(top, number)
        target = new_folders[0] if len(new_folders) == len(settings.folders) == 1 else folder
        names = sorted({path.name for path in saved_folder.iterdir()} - {_VERSION})
        if target not in new_folders:
            skipped += (str(folder / name) for name in names)
            continue
        upgraded = _read(saved_folder / _VERSION) != _read(top / target / _VERSION)
        if upgraded or target != folder:
            supported_names = {*_PARAMETER_NAME.findall(_read(top / target / _MAIN).lower())} if upgraded else set()
            skipped += _adapt(saved_folder, names, supported_names)
        skipped += _move(saved_folder, names, top, target)
    if (saved_folder := top.with_name(_LEFTOVERS)).exists():
        missing = [path for path in saved_folder.iterdir() if not os.path.lexists(top / path.name)]
        for path in missing:
            path.rename(top / path.name)
    printable_names = ["".join(filter(str.isprintable, item[:NAME_CHARACTERS_MAX])) for item in skipped]
    warning = "these settings do not fit the server's present version or folder, and were not put back"
    return [f"{warning}: {names_text(printable_names, 'settings', SHOWN_MAX)}"] if printable_names else []


def _is_leftover(path: Path) -> bool:
    """Returns whether the path may date from when the volume was mounted above the server's folder.

    Such a path is an empty mount point, or a file such as .psql_history. Once the volume is mounted at the server's
    folder itself, the path would make initdb fail.
    """
    return path.name.startswith(".") or (not path.is_symlink() and path.is_dir() and is_empty(path))


def _adapt(saved_folder: Path, names: Collection[str], supported_names: Collection[str]) -> Iterator[str]:
    """Comments out the parameters that would keep the new server from starting, and yields their names.

    `supported_names` are the parameters of the new version, or empty to accept all. Paths to the saved files are
    made relative, so that they point into the new folder.
    """
    for file in _files_below(saved_folder):
        if file.suffix != ".conf" or file.name in _AUTH_FILES:
            continue
        lines = (text := _read(file)).split("\n")
        for index, line in enumerate(lines):
            if (setting := _SETTING.match(line)) is None:
                continue
            name = setting[1].lower()
            path = PurePosixPath(setting[2] or "")
            start = next((position for position, component in enumerate(path.parts) if component in names), 0)
            # A server accepts any parameter of an extension, whose name has a dot.
            is_known = not supported_names or name in supported_names or "." in name
            if name in _LOCATIONS or not is_known:
                lines[index] = f"#{line}"
                yield f"{name} in {file.relative_to(saved_folder)}"
            elif start and os.path.lexists(saved_folder.joinpath(*path.parts[start:])):
                lines[index] = line.replace(setting[2], "/".join(path.parts[start:]), 1)
        if "\n".join(lines) != text:
            file.write_bytes("\n".join(lines).encode("latin-1"))


def _move(saved_folder: Path, names: Collection[str], top: Path, folder: PurePosixPath) -> Iterator[str]:
    """Moves the files into the server's folder, and yields the names of those that cannot be moved.

    Updates their owner, since the server's user may have changed with the image.
    """
    with opened_top(top) as root, opened_folder(root, [*map(os.fsencode, folder.parts)]) as target:
        old = (saved_folder / _VERSION).lstat()
        new = os.lstat(_VERSION, dir_fd=target)
        if old.st_uid != new.st_uid:
            for path in _files_below(saved_folder):
                if path.lstat().st_uid == old.st_uid:
                    os.lchown(path, new.st_uid, new.st_gid)
        for name in names:
            try:
                os.rename(saved_folder / name, name, dst_dir_fd=target)
            except OSError:
                yield name


def _files_below(top: Path) -> Iterator[Path]:
    for folder, folders, files in os.walk(top):
        yield from (Path(folder, name) for name in sorted([*folders, *files]))


def _read(path: Path) -> str:
    """Returns the content of a small regular file, or else ""."""
    with contextlib.suppress(OSError):
        if stat.S_ISREG((info := path.lstat()).st_mode) and info.st_size <= FILE_BYTES_MAX:
            with os.fdopen(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
                return file.read(FILE_BYTES_MAX).decode("latin-1")
    return ""


def _saved_settings_path(top: Path, number: int) -> Path:
    return top.with_name(f"settings-{number}")
