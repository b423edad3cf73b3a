"""Selects the files of a local folder that a deploy sends to the volume that follows it.

The host decides what it applies (storage/project_rules.py). This only avoids reading and sending what the host is known
to leave alone, or has already: a developer's database may be large, in use, or another user's.
"""

from __future__ import annotations

import hashlib
import os
import stat
import unicodedata
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress

from cli.git import ignored_files, is_in_repository, tracked_files
from cli.shipping.packing import TooLarge, link_target, opened, within_limits
from cli.shipping.scanning import PackEntry, Source
from proto.formats import project_folders
from proto.formats.databases import HEAD_BYTES, Databases
from proto.formats.project_folders import is_within, mounted_folder_of, parents_of
from proto.shipped_pb2 import FolderLayout, FolderRecord, KeptFile, ProjectFacts, ShippedEntry

DIFFERENCES_MAX = 4  # of one folder to which the app has written; the search for more would only take time


class GitFacts:
    """Says what Git knows of the source's files."""

    def __init__(self, source: Source, project_has_git: bool, records: Iterable[FolderRecord]) -> None:
        self.folder = source.path.parent if source.file else source.path
        has_repository = is_in_repository(self.folder)
        files = tracked_files(self.folder) if has_repository else None
        self.state = ProjectFacts.GIT_USED if project_has_git or has_repository else ProjectFacts.GIT_NONE
        if has_repository and files is None:
            self.state = ProjectFacts.GIT_UNKNOWN
        self.paths = {*map(_normal, files.paths)} if files else set()
        self._uncommitted = {*map(_normal, files.uncommitted)} if files else set()
        entries = (entry for record in records for entry in record.entries if entry.kind != ShippedEntry.KIND_FOLDER)
        dropped = {entry.path for entry in entries if entry.tracked and not self.tracks(entry.path)}
        missing = [path for path in sorted(dropped) if _is_missing(source.location(path))]
        self._ignored = ignored_files(self.folder, missing) if files else []

    def tracks(self, path: bytes) -> bool:
        return _normal(path) in self.paths

    def about(self, entries: Iterable[PackEntry]) -> ProjectFacts:
        tracked = [entry.path for entry in entries if not entry.is_folder and self.tracks(entry.path)]
        uncommitted = [path for path in tracked if _normal(path) in self._uncommitted]
        return ProjectFacts(git=self.state, tracked=tracked, uncommitted=uncommitted, ignored=self._ignored)


def all_entries(source: Source, layout: FolderLayout) -> Iterator[PackEntry]:
    """Yields all that a service can see of the source, except caches."""
    hidden = {*layout.hidden}
    return _without_bytecode(source, source.entries(lambda folder: folder not in hidden))


class Selection:
    """Selects for a volume that has files already.

    Of the mounted folders that are `left_alone`, it sends only what Git tracks. Of the others, it sends all, or only
    what has changed if the volume was imported.
    """

    def __init__(
        self, source: Source, layout: FolderLayout, record: FolderRecord, git: GitFacts, left_alone: Collection[bytes]
    ) -> None:
        self._source = source
        self._record = record
        self._git = git
        self._left_alone = left_alone
        self.withheld = sorted({b"", *record.layout.folders} if record.imported else left_alone)
        self._hidden = {*layout.hidden}
        self._folders = {*record.layout.folders}
        self._recorded = {entry.path: entry for entry in record.entries}
        was_tracked = (entry.path for entry in record.entries if entry.tracked)
        self._needed = {
            each for path in (*git.paths, *was_tracked, *self._folders) for each in (path, *parents_of(path))
        }
        self._unsent = defaultdict[bytes, list[bytes]](list)  # by written folder: files that differ from the record

    def entries(self) -> list[PackEntry]:
        """Returns the entries to send. Raises CannotPack."""
        try:
            entries = within_limits(self._source, self._entries(resends_tracked=True))
        except TooLarge:
            if not self._record.imported:
                raise
            entries = within_limits(self._source, self._entries(resends_tracked=False))
        self._source.check_readable(entries, self._needs_content)
        return entries

    def _entries(self, resends_tracked: bool) -> Iterator[PackEntry]:
        """Without `resends_tracked`, an imported file is sent only once it changes, which no rollback undoes."""
        self._unsent.clear()
        pending: list[PackEntry] = []  # the folders above the current entry that have not been yielded
        for entry in _without_bytecode(self._source, self._source.entries(self._enters)):
            while pending and not is_within(entry.path, {pending[-1].path}):
                pending.pop()
            if self._is_sent(entry, resends_tracked):
                yield from (*pending, entry)
                pending.clear()
            elif entry.is_folder:
                pending.append(entry)

    def _needs_content(self, folder: bytes) -> bool:
        """Returns whether a deploy would miss something if this folder could not be read."""
        below = (path for path in self._git.paths if folder in parents_of(path))
        return not self._is_left_alone(folder) or any(below)

    def differences(self) -> list[KeptFile]:
        """Returns untracked files that are not sent, and differ from what deploys have sent. Call `entries` first."""
        lacking = (
            entry.path
            for entry in self._record.entries
            if entry.kind != ShippedEntry.KIND_FOLDER and not entry.tracked
            if self._folder_of(entry.path) in self.withheld and not is_within(entry.path, self._hidden)
            if not project_folders.is_in_bytecode_folder(entry.path) and _is_missing(self._source.location(entry.path))
        )
        paths = sorted({*lacking, *(path for paths in self._unsent.values() for path in paths)})
        databases = Databases(self._head_of)

        def reason(path: bytes) -> KeptFile.Reason.ValueType:
            if not self._is_left_alone(path):
                return KeptFile.REASON_NOT_REMOVED
            is_database = databases.files_of(path) or databases.marker_of(path.rpartition(b"/")[0])
            return KeptFile.REASON_DATABASE if is_database else KeptFile.REASON_DATA

        return [KeptFile(path=path, reason=reason(path)) for path in paths]

    def _head_of(self, path: bytes) -> bytes:
        location = self._source.location(path)
        with suppress(OSError):
            if stat.S_ISREG(os.lstat(location).st_mode):
                with opened(location) as file:
                    return file.read(HEAD_BYTES)
        return b""

    def _folder_of(self, path: bytes) -> bytes:
        return mounted_folder_of(path, self._folders)

    def _is_left_alone(self, path: bytes) -> bool:
        return self._folder_of(path) in self._left_alone

    def _seeks_differences(self, path: bytes) -> bool:
        return len(self._unsent[self._folder_of(path)]) < DIFFERENCES_MAX

    def _enters(self, folder: bytes) -> bool:
        is_wanted = (
            not self._is_left_alone(folder) or _normal(folder) in self._needed or self._seeks_differences(folder)
        )
        return is_wanted and folder not in self._hidden

    def _is_sent(self, entry: PackEntry, resends_tracked: bool) -> bool:
        path = entry.path
        if not path or path in self._folders or self._folder_of(path) not in self.withheld:
            return True
        if self._git.tracks(path) or (path in self._recorded and self._recorded[path].tracked):
            return resends_tracked or self._recorded.get(path, ShippedEntry()).tracked or self._differs(entry)
        if not self._is_left_alone(path):
            return self._differs(entry)
        if not entry.is_folder and self._seeks_differences(path) and self._differs(entry):
            self._unsent[self._folder_of(path)].append(path)
        return False

    def _differs(self, entry: PackEntry) -> bool:
        recorded = self._recorded.get(entry.path)
        if recorded is None or entry.is_folder:
            return recorded is None or recorded.kind != ShippedEntry.KIND_FOLDER
        if recorded.size_bytes not in (0, entry.size_bytes):
            return True
        if (recorded.size_bytes, recorded.modified_unix_ns) == (entry.size_bytes, entry.info.st_mtime_ns):
            return False
        with suppress(OSError):
            if stat.S_ISLNK(entry.info.st_mode):
                return link_target(self._source, entry) != recorded.content
            with opened(self._source.location(entry.path)) as file:
                return hashlib.file_digest(file, "sha256").digest() != recorded.content
        return True


def _without_bytecode(source: Source, entries: Iterable[PackEntry]) -> Iterator[PackEntry]:
    """Leaves out what Python would check against its source, and make again. It changes with every local run."""
    folder: list[PackEntry] = []
    for entry in entries:
        if not project_folders.is_in_bytecode_folder(entry.path):
            yield entry
        elif entry.is_folder and entry.path.endswith(project_folders.BYTECODE_FOLDER):
            folder = [entry]
        elif not _is_checked_bytecode(source.location(entry.path)):
            yield from (*folder, entry)
            folder = []


def _is_checked_bytecode(location: bytes) -> bool:
    with suppress(OSError), opened(location) as file:
        return project_folders.is_checked_bytecode(file.read(project_folders.BYTECODE_HEAD_BYTES))
    return False


def _is_missing(location: bytes) -> bool:
    try:
        os.lstat(location)
    except OSError as error:
        return not isinstance(error, PermissionError)
    return False


def _normal(path: bytes) -> bytes:
    """Composes accents. On macOS, Git and the file system may spell one name in two ways."""
    return path if path.isascii() else os.fsencode(unicodedata.normalize("NFC", os.fsdecode(path)))
