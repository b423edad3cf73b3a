"""Decides which of a project's files may reach a volume, and which of the volume's may go. Pure.

    a file that Git tracks, or did at the last deploy       follows the project, unless Git now ignores it
    any other, while the app has not written to its folder  is added and updated; only a project without Git removes it
    any other                                               is left alone

Once the app has written to a folder, its databases are left alone in any case. project_sync_plan.py then merges what
is allowed here with the app's changes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Protocol

from proto.formats.project_folders import is_in_bytecode_folder, leads_into, mounted_folder_of, parents_of
from proto.shipped_pb2 import FolderRecord, KeptFile, ProjectFacts, ShippedEntry, ShippedTree
from storage.project_sync_plan import Entries, entries_of, is_half_written, same_content


class KnownDatabases(Protocol):
    """Answers for a path of the volume, which need not exist."""

    def has(self, path: bytes) -> bool:
        """Returns whether it belongs to a database that the volume has."""

    def is_in_use(self, path: bytes) -> bool:
        """Returns whether it belongs to one that the app has changed."""

    def is_sent(self, path: bytes) -> bool:
        """Returns whether it belongs to one of which the deploy has a version."""


@dataclass
class Selection:
    """Divides the paths of the record and of the project."""

    before: dict[bytes, ShippedEntry] = field(default_factory=dict)  # the record's entries at the paths to merge
    after: dict[bytes, ShippedEntry] = field(default_factory=dict)  # the project's entries at those paths
    retained: dict[bytes, ShippedEntry] = field(default_factory=dict)  # the record's entries at all other paths
    kept: list[KeptFile] = field(default_factory=list)  # differences that are not applied


def select(record: FolderRecord, tree: ShippedTree, present: Entries, databases: KnownDatabases) -> Selection:
    """`present` has the volume's entries at the paths that `paths_to_read` names."""
    rules = _Rules(record, tree)
    old_entries = entries_of(record)
    for path in old_entries.keys() & {*tree.facts.ignored}:  # `git rm --cached` does not mean that it should go
        old_entries[path] = deepcopy(old_entries[path])
        old_entries[path].tracked = False
    new_entries = {path: rules.with_flags(entry, old_entries.get(path)) for path, entry in entries_of(tree).items()}
    selection = Selection()
    for path in sorted(old_entries.keys() | new_entries.keys()):
        old, new, current = old_entries.get(path), new_entries.get(path), present.get(path)
        if new is None and old is not None and rules.is_not_sent(old):
            selection.retained[path] = old
        elif new is None and is_in_bytecode_folder(path):
            continue
        elif _needs_no_rule(old, current, new) or not (reason := rules.objection(databases, path, old, new)):
            selection.before |= {path: old} if old is not None else {}
            selection.after |= {path: new} if new is not None else {}
        else:
            selection.retained |= {path: old} if old is not None else {}
            if any(entry is not None and entry.kind != ShippedEntry.KIND_FOLDER for entry in (old, new)):
                selection.kept.append(KeptFile(path=path, reason=reason))
    _retain_parents(selection)
    return selection


def paths_to_read(record: FolderRecord, tree: ShippedTree) -> set[bytes]:
    """Returns the paths at which `select` needs to know what the volume has."""
    rules = _Rules(record, tree)
    return {*entries_of(tree), *(path for path, old in entries_of(record).items() if not rules.is_not_sent(old))}


def note_removals(record: FolderRecord, missing: Collection[bytes], project: Entries) -> None:
    """Takes into account, in place, that the volume no longer has these paths of its record.

    That counts as the app's writing, unless the project lacks the file too: a deploy then advised its removal.
    """
    folders = {*record.layout.folders}
    files = (path for path in missing if path in project and project[path].kind != ShippedEntry.KIND_FOLDER)
    record.written[:] = sorted({*record.written, *(mounted_folder_of(path, folders) for path in files)})
    if forgotten := {*missing} - project.keys():
        entries = [entry for entry in record.entries if entry.path not in forgotten]
        del record.entries[:]
        record.entries.extend(entries)
        record.differs = True


def _needs_no_rule(old: ShippedEntry | None, current: ShippedEntry | None, new: ShippedEntry | None) -> bool:
    """Returns whether the project has what the last deploy sent or the volume has, or an update must be repaired."""
    if old is not None and new is not None and is_half_written(old):
        return True
    if new is None or (old is not None and old.mode != new.mode):
        return False
    return any(entry is not None and same_content(entry, new) for entry in (old, current))


def _retain_parents(selection: Selection) -> None:
    """Keeps in the record the folders of files that stay, so that a later removal of these takes them along."""
    for parent in {parent for path in selection.retained for parent in parents_of(path)} - selection.after.keys():
        if parent in selection.before:
            selection.retained[parent] = selection.before.pop(parent)


class _Rules:
    def __init__(self, record: FolderRecord, tree: ShippedTree) -> None:
        self._record = record
        self._facts = facts = tree.facts
        self._has_facts = tree.HasField("facts")
        self._folders = {*record.layout.folders}
        self._written = {*record.written}
        self._withheld = {*facts.withheld}
        self._hidden = {*facts.layout.hidden}
        self._tracked = _with_parents(facts.tracked)
        self._uncommitted = {*facts.uncommitted}
        self._mount_points = _with_parents([*facts.layout.folders, *facts.layout.mount_points])

    def with_flags(self, entry: ShippedEntry, old: ShippedEntry | None) -> ShippedEntry:
        """Returns the project's entry as it is recorded. Where Git does not answer, its last answer holds."""
        flagged = deepcopy(entry)
        if self._facts.git == ProjectFacts.GIT_USED:
            flagged.tracked = entry.path in self._tracked
            flagged.committed = flagged.tracked and entry.path not in self._uncommitted
        else:
            flagged.tracked = old is not None and old.tracked
            flagged.committed = False
        flagged.committed |= old is not None and old.committed and same_content(old, entry)
        return flagged

    def is_not_sent(self, old: ShippedEntry) -> bool:
        """Returns whether the project may have this file although the deploy does not."""
        if any(parent in self._hidden for parent in parents_of(old.path)):
            return True
        if self._facts.layout.only_folders and not leads_into(old.path, self._facts.layout.folders):
            return True
        return not old.tracked and (self._record.imported or self._folder_of(old.path) in self._withheld)

    def objection(
        self, databases: KnownDatabases, path: bytes, old: ShippedEntry | None, new: ShippedEntry | None
    ) -> KeptFile.Reason.ValueType | None:
        """Returns why the project's change of this path must not be applied, if there is a reason."""
        folder = self._folder_of(path)
        is_written = folder in self._written
        # Files that an older client has packed come without facts. They are merged as it expects, but none is removed.
        merges = (self._facts.merges and not folder) or (not self._has_facts and new is not None)
        if is_written and (databases.is_in_use if merges else databases.has)(path):
            return KeptFile.REASON_DATABASE
        if merges or any(entry is not None and entry.tracked for entry in (old, new)):
            return None
        if old is None and new is not None and new.kind == ShippedEntry.KIND_FOLDER and path in self._mount_points:
            return None
        if is_written:
            return KeptFile.REASON_DATA
        if new is not None or (self._facts.git == ProjectFacts.GIT_NONE and not self._record.has_git):
            return None
        # What is left of a database's older version, such as its log, would corrupt the new one.
        return None if databases.is_sent(path) else KeptFile.REASON_NOT_REMOVED

    def _folder_of(self, path: bytes) -> bytes:
        return mounted_folder_of(path, self._folders)


def _with_parents(paths: Iterable[bytes]) -> Collection[bytes]:
    return {each for path in paths for each in (path, *parents_of(path))}
