"""Decides what a deploy sends to a volume that follows a local folder, after asking the volume's host what it has."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from cli.git import is_in_repository, known_objects
from cli.shipping.layout import View, layout_of
from cli.shipping.owners import owner_of
from cli.shipping.packing import PackedFiles, TooLarge, pack_entries, within_limits
from cli.shipping.scanning import CannotPack, PackEntry, Source
from cli.shipping.selection import GitFacts, Selection, all_entries
from proto.formats.project_folders import FOLDER_FILES_MAX
from proto.formats.shipped_files import APP_BYTES_MAX, APP_FILES_MAX
from proto.objects_pb2 import SERVICE_KIND_GLOBAL, ServiceSpec
from proto.shipped_pb2 import (
    FolderLayout,
    FolderOwner,
    FolderRecord,
    KeptFile,
    LostFile,
    ProjectFacts,
    ShippedEntry,
    ShippedFiles,
    ShippedTree,
    VolumeDifferences,
)

# Asks the hosts of a volume, or of its slots' volumes, what they have, or what these files would change.
Ask = Callable[[str, ShippedTree], Sequence[VolumeDifferences]]


class TooManyFiles(CannotPack):
    """Reports a folder with more files than even an import may have."""


@dataclass(frozen=True)
class SeededFolder:
    """Describes a local folder or file, and the volume that follows it."""

    volume: str
    path: Path
    written: str  # the path as written in the Compose file
    views: Sequence[View]
    services: Sequence[ServiceSpec]  # that mount it
    merges: bool = False  # the Compose file says `seed`
    mount_points: Sequence[Path] = ()  # folders to add if they are missing
    deployed: Sequence[ShippedFiles] = ()  # what the app mounts the volume with now

    @property
    def has_slots(self) -> bool:
        """Returns whether tasks have a volume each."""
        return any(spec.HasField("stateful") or spec.kind == SERVICE_KIND_GLOBAL for spec in self.services)

    @property
    def imports_into(self) -> str:
        """Returns the name of the volume that gets the files, or "" if there are several."""
        if not self.has_slots:
            return self.volume
        is_single = all(spec.HasField("stateful") and spec.replicas <= 1 for spec in self.services)
        return f"{self.volume}.1" if is_single else ""


@dataclass
class Seed:
    """Holds what a deploy does with one folder. The caller must close `packed`."""

    folder: SeededFolder
    shipped: ShippedFiles | None = None  # for the volume's mounts
    packed: PackedFiles | None = None  # None: the mounts keep the files that they have
    imported: tuple[Source, list[PackEntry]] | None = (
        None  # too much for `packed`, so it is sent straight to the volume
    )
    owner: FolderOwner | None = None
    record: FolderRecord | None = None  # None: the volume has no files yet, or its host does not answer
    problems: list[str] = field(default_factory=list)  # why a host does not answer
    git: ProjectFacts.Git.ValueType = ProjectFacts.GIT_NONE
    kept: list[KeptFile] = field(default_factory=list)
    lost: list[LostFile] = field(default_factory=list)
    change_count: int = 0  # what the hosts would change
    has_files: bool = True  # False: the folder is missing or empty here

    @property
    def may_import(self) -> bool:
        return self.record is None and not self.problems and bool(self.folder.imports_into)

    @property
    def is_update(self) -> bool:
        """Returns whether the deploy gives other files to a volume that may have some."""
        is_new = self.packed is not None and all(each.digest != self.packed.digest for each in self.folder.deployed)
        return is_new and (self.record is not None or bool(self.problems))


class Seeder:
    """Plans the seeded folders of one app. Raises CannotPack or OSError, and whatever `ask` raises."""

    def __init__(self, project: Path, ask: Ask) -> None:
        self._project_has_git = is_in_repository(project)
        self._ask = ask
        self._packed_bytes = self._packed_count = 0

    def plan(self, folder: SeededFolder) -> Seed:
        return self._counted(self._plan(folder))

    def plan_first_files(self, folder: SeededFolder, is_read_only: bool) -> Seed | None:
        """Plans for a volume that began empty. Returns None unless the deploy can add files to it.

        A read-only folder that follows the project needs no volume, so it would hide data that the app has written.
        """
        seed = self._plan(folder)
        adds_files = seed.record is None or (seed.change_count and not (is_read_only and seed.record.written))
        if adds_files and not seed.problems and seed.imported is None:
            return self._counted(seed)
        if seed.packed is not None:
            seed.packed.close()
        return None

    def _counted(self, seed: Seed) -> Seed:
        if seed.packed is not None:
            self._packed_bytes += seed.packed.size_bytes
            self._packed_count += seed.packed.file_count
        return seed

    def _plan(self, folder: SeededFolder) -> Seed:
        layout = layout_of(folder.views)
        seed = Seed(folder)
        answers = self._ask(folder.volume, ShippedTree(facts=ProjectFacts(layout=layout)))
        records = [answer.record for answer in answers if answer.HasField("record")]
        seed.problems = [answer.problem for answer in answers if answer.problem]
        seed.record = records[0] if records else None
        source = Source(folder.path, folder.written, [*layout.folders] if layout.only_folders else ())
        git = GitFacts(source, self._project_has_git, records)
        seed.git = git.state
        try:
            seed.packed = self._pack(seed, source, layout, git, records)
        except CannotPack:
            if not (seed.problems and folder.deployed):
                raise
            seed.shipped = folder.deployed[0]  # the host might not need these files, and cannot be asked
            return seed
        seed.shipped = seed.packed.shipped(folder.written)
        if records and not seed.problems:
            self._compare(seed, seed.packed, git)
        return seed

    def plan_without_files(self, folder: SeededFolder) -> Seed:
        """Plans for a folder that is missing or empty here, as in a clone. The volume keeps all that it has."""
        answers = self._ask(folder.volume, ShippedTree(facts=ProjectFacts(layout=layout_of(folder.views))))
        record = next((answer.record for answer in answers if answer.HasField("record")), FolderRecord())
        files = (entry for entry in record.entries if entry.kind != ShippedEntry.KIND_FOLDER)
        reason = KeptFile.REASON_DATA if record.written else KeptFile.REASON_NOT_REMOVED
        shipped = min(folder.deployed, key=lambda each: each.digest != record.digest, default=None)
        kept = [KeptFile(path=file.path, reason=reason) for file in files]
        return Seed(folder, shipped, record=record, kept=kept, has_files=False)

    def _pack(
        self, seed: Seed, source: Source, layout: FolderLayout, git: GitFacts, records: Sequence[FolderRecord]
    ) -> PackedFiles:
        left_alone = _left_alone(seed.folder, source, records)
        is_imported = bool(records) and records[0].imported
        if not is_imported and (not left_alone or seed.folder.has_slots):  # a slot that is added later needs all files
            try:
                return _packed(seed.folder, source, self._whole(seed, source, layout), git, layout, ())
            except CannotPack as error:
                if isinstance(error, TooLarge) and seed.may_import:
                    return self._pack_beside_import(seed, source, layout, git)
                if not left_alone:
                    raise
        selection = Selection(source, layout, records[0], git, left_alone)
        entries = selection.entries()
        seed.kept += selection.differences()
        seed.owner = owner_of(entries)
        return _packed(seed.folder, source, entries, git, layout, selection.withheld)

    def _whole(self, seed: Seed, source: Source, layout: FolderLayout) -> list[PackEntry]:
        entries = within_limits(source, all_entries(source, layout))
        exceeds_app = (
            self._packed_bytes + sum(entry.size_bytes for entry in entries) > APP_BYTES_MAX
            or self._packed_count + len(entries) > APP_FILES_MAX
        )
        if exceeds_app and seed.may_import:
            raise TooLarge(f"{source.display_name} is too much for this deploy")
        source.check_readable(entries)
        seed.owner = owner_of(entries)
        return entries

    def _pack_beside_import(self, seed: Seed, source: Source, layout: FolderLayout, git: GitFacts) -> PackedFiles:
        """Plans the import of the whole source, and packs what Git tracks, so that a rollback can return to it."""
        entries = [*itertools.islice(all_entries(source, layout), FOLDER_FILES_MAX + 1)]
        if len(entries) > FOLDER_FILES_MAX:
            raise TooManyFiles(f"{source.display_name} has more than {FOLDER_FILES_MAX} files")
        source.check_readable(entries)
        seed.imported = source, entries
        seed.owner = owner_of(entries)
        record = FolderRecord(layout=layout, entries=map(_as_imported, entries), imported=True)
        selection = Selection(source, layout, record, git, ())
        return _packed(seed.folder, source, selection.entries(), git, layout, selection.withheld)

    def _compare(self, seed: Seed, packed: PackedFiles, git: GitFacts) -> None:
        """Adds what the hosts would do. If that is nothing, the mounts stay as they are, and so do the tasks."""
        answers = self._ask(seed.folder.volume, packed.tree)
        seed.problems += [answer.problem for answer in answers if answer.problem]
        seed.kept += {(file.path, file.reason): file for answer in answers for file in answer.kept}.values()
        lost = {file.path: file for answer in answers for file in answer.lost}.values()
        in_git = known_objects(git.folder, {file.git_id for file in lost})
        seed.lost = [file for file in lost if file.git_id not in in_git]
        applied = {answer.record.digest for answer in answers}
        seed.change_count = sum(answer.change_count for answer in answers)
        if not seed.problems and not seed.change_count:
            for deployed in (each for each in seed.folder.deployed if applied == {each.digest}):
                packed.close()
                seed.shipped, seed.packed = deployed, None


def _left_alone(folder: SeededFolder, source: Source, records: Sequence[FolderRecord]) -> set[bytes]:
    """Returns the mounted folders in which no volume takes untracked files."""
    written = set.intersection(*({*record.written} for record in records)) if records else set()
    return written - {b""} if folder.merges and not source.file else written


def _packed(
    folder: SeededFolder,
    source: Source,
    entries: Sequence[PackEntry],
    git: GitFacts,
    layout: FolderLayout,
    withheld: Collection[bytes],
) -> PackedFiles:
    facts = git.about(entries)
    facts.MergeFrom(ProjectFacts(merges=folder.merges, layout=layout, withheld=withheld))
    return pack_entries(source, entries, mount_points=folder.mount_points, facts=facts)


def _as_imported(entry: PackEntry) -> ShippedEntry:
    kind = ShippedEntry.KIND_FOLDER if entry.is_folder else ShippedEntry.KIND_FILE
    return ShippedEntry(
        path=entry.path, kind=kind, size_bytes=entry.size_bytes, modified_unix_ns=entry.info.st_mtime_ns
    )
