"""Operates on a restic repository. Every method raises ResticFailure or OSError, and may be cancelled."""

from __future__ import annotations

import errno
import hashlib
import json
import math
import re
import shutil
from collections.abc import Awaitable, Callable, Collection, Sequence
from pathlib import Path
from typing import Any, TypeVar

import trio

from proto.data_backups_pb2 import BackupAccess, BackupResult, BackupSnapshot, HiddenVersions
from proto.process import clock
from proto.process.background_loops import innermost
from proto.process.birth_time import birth_time_ns
from proto.process.folders import is_full
from spec.volumes.backups import is_folder, literal_pattern
from storage.errors import NoSpace
from storage.restic import hidden_versions, process, tags
from storage.restic.bucket import open_bucket
from storage.restic.holes import dig_holes
from storage.restic.overlay import NO_OVERLAY, Overlay
from storage.restic.process import Feed, Outcome, ResticFailure, Write, by_lines, ignore, parse_json_line

T = TypeVar("T")

ANSWER_S_MAX = 180.0  # timeout of commands that read or write only a few small files
PROBE_S_MAX = 60.0  # timeout of the reachability probe, which reads one small file
RETRY_S_MAX = 15.0  # how long a failed probe may retry; since 0.17, restic itself would retry for 15 minutes
PROBE_INTERVAL_S = 60.0  # while a transfer makes no progress
PROBE_FAILURES_MAX = 2
CHECK_GRACE_S = 3.0  # how long a check may take to end by itself after its first error
FOLDER_S_MAX = 30.0
STALL_S_MAX = 1800.0
ANSWER_BYTES_MAX = 256 << 20
IDS_AT_ONCE_MAX = 1000
PACKS_REPAIRED_MAX = 100  # per call of `repair`
_SPARSE_SINCE = (0, 15)
_REPAIR_SINCE = (0, 17)

Progress = Callable[[int, int], None]  # takes bytes done and total bytes (0 if unknown)


class Repository:
    """Accesses a repository.

    Only `initialise` creates one, so nothing is written to a missing disk's mount point. `work` is a folder for
    restic's cache and temporary files.
    """

    def __init__(self, access: BackupAccess, work: Path) -> None:
        self._access = access
        self._work = work

    async def check_folder(self, initialised: bool = True) -> None:
        """Checks that restic is installed and, if the repository is a folder, that it exists."""
        if shutil.which("restic") is None:
            raise ResticFailure(process.MISSING)
        if not is_folder(path := self._access.repository):
            return
        exists = Path(path, "config").is_file if initialised else Path(path).is_dir
        with trio.move_on_after(FOLDER_S_MAX):
            if await trio.to_thread.run_sync(exists, abandon_on_cancel=True):
                return
            if not initialised:
                raise ResticFailure(f"there is no folder {path}; is it mounted? For a new target, create it")
            advice = "If it is lost, `fairway backup target create --replace` begins a new one"
            raise ResticFailure(f"there is no repository in {path}; is it mounted? {advice}")
        raise ResticFailure(f"{path} does not answer")

    async def identify(self) -> str:
        """Returns the repository's id. It also serves as the reachability probe, so it times out quickly."""
        outcome = Outcome()

        async def abort_retries() -> None:
            await outcome.error_seen.wait()
            await trio.sleep(RETRY_S_MAX)
            retry_scope.cancel()

        with trio.CancelScope() as retry_scope:
            config = await _run_watched(
                abort_retries, lambda: self._json("cat", "config", seconds_max=PROBE_S_MAX, outcome=outcome)
            )
            return str(config["id"])
        raise outcome.failure(self._access)  # restic has ended, so the outcome has the log of ssh

    async def initialise(self) -> None:
        """Creates the repository. restic refuses if one exists."""
        await self._output_of("init")

    async def key_id(self) -> str:
        """Returns the id of the key that the password opens."""
        return next(str(key["id"]) for key in await self._json("key", "list") if key["current"])

    async def key_ids(self) -> list[str]:
        return [str(key["id"]) for key in await self._json("key", "list")]

    async def add_key(self, password: str) -> None:
        with process.memory_file(password) as path:
            await self._output_of("key", "add", f"--new-password-file={path}", "--user=fairway", "--host=hosts")

    async def remove_key(self, key_id: str) -> None:
        """Removes a key, which must not be the one in use."""
        await self._output_of("key", "remove", key_id)

    async def snapshots(self) -> list[BackupSnapshot]:
        """Returns the snapshots that Fairway has made, oldest first."""
        if not is_folder(self._access.repository):
            await self.identify()
        entries = await self._json("snapshots", f"--tag={tags.OURS}")
        return tags.merge_dumps(map(tags.snapshot_of, entries or ()))

    async def stored_bytes(self, cluster_id: str, tenant: str) -> int:
        """Returns the compressed size of a tenant's snapshots, counting shared data once."""
        await self.identify()
        tag_filter = ",".join(tags.tags_of(BackupSnapshot(cluster_id=cluster_id, tenant=tenant)))
        statistics = await self._json("stats", "--mode=raw-data", f"--tag={tag_filter}", seconds_max=STALL_S_MAX)
        return int(statistics["total_size"])

    async def unreadable_snapshots(self) -> list[str]:
        """Returns the ids of snapshots whose own file is damaged, which restic omits or serves from its cache."""
        listed_ids = await self._list("snapshots")
        readable = await self._json("snapshots", "--no-cache", seconds_max=STALL_S_MAX)
        unreadable_ids = listed_ids - {snapshot["id"] for snapshot in readable or ()}
        # List the snapshots again, to leave out those that were removed meanwhile.
        return sorted(unreadable_ids and unreadable_ids & await self._list("snapshots"))

    async def back_up_folder(
        self,
        folder: Path,
        labels: BackupSnapshot,
        zone: str,
        on_progress: Progress,
        exclude: Sequence[str] = (),
        reread: bool = False,
        overlay: Overlay = NO_OVERLAY,
    ) -> BackupResult:
        """Backs up a folder under its own name. If files are missing from the snapshot, the result has an error.

        `labels` supplies the snapshot's tags, and `zone` is its time zone. `exclude` has patterns of paths in the
        folder. `reread` also reads the files that seem unchanged.
        """
        real_folder = Path(await trio.Path(folder).resolve())
        folder_pattern = literal_pattern(str(real_folder))
        options = [*(f"--exclude={folder_pattern}/{pattern}" for pattern in exclude), *["--force"] * reread]
        stall = trio.move_on_after(STALL_S_MAX)
        with process.memory_file(overlay.exclude_file(real_folder)) as exclude_file:
            source = [*options, f"--exclude-file={exclude_file}", folder.name]
            return await self._back_up(source, labels, zone, on_progress, stall, folder=folder, mounts=overlay.mounts())

    async def back_up_stream(
        self, name: str, feed: Feed, labels: BackupSnapshot, zone: str, on_progress: Progress
    ) -> BackupResult:
        """Backs up what `feed` writes. A snapshot is created only if `feed` returns."""
        stall = trio.CancelScope()

        async def timed_feed(write: Write) -> None:
            """Feeds restic, pausing the stall timer while it waits for input."""

            async def timed(data: bytes) -> None:
                stall.deadline = trio.current_time() + STALL_S_MAX
                await write(data)
                stall.deadline = math.inf

            await feed(timed)
            stall.deadline = trio.current_time() + STALL_S_MAX

        return await self._back_up(
            ["--stdin", f"--stdin-filename={name}"], labels, zone, on_progress, stall, feed=timed_feed
        )

    async def _back_up(
        self,
        source: Sequence[str],
        labels: BackupSnapshot,
        zone: str,
        on_progress: Progress,
        stall: trio.CancelScope,
        **run_options: Any,
    ) -> BackupResult:
        """Runs a backup, extending the deadline of `stall` whenever there is progress."""
        await self.check_folder()
        result = BackupResult()
        progress = (0, 0, 0)

        async def on_line(line: bytes) -> None:
            nonlocal progress
            fields = parse_json_line(line)
            if fields.get("message_type") == "summary" and fields.get("snapshot_id"):
                result.snapshot.CopyFrom(labels)
                result.snapshot.id = fields["snapshot_id"]
                result.added_bytes = fields["data_added"]
                result.files = result.snapshot.files = fields["total_files_processed"]
                result.bytes = result.snapshot.bytes = fields["total_bytes_processed"]
            elif (
                new_progress := (fields.get("bytes_done", 0), fields.get("total_bytes", 0), fields.get("files_done", 0))
            ) != progress:
                progress = new_progress
                stall.deadline = max(stall.deadline, trio.current_time() + STALL_S_MAX)
                on_progress(*new_progress[:2])

        label_options = [f"--host={labels.cluster_name}", *(f"--tag={tag}" for tag in tags.tags_of(labels))]
        arguments = ["backup", "--json", "--cleanup-cache", *label_options, *source]
        variables = {"TZ": zone or "UTC"}
        started_ms = clock.unix_ms()
        with stall:
            outcome = await self._transfer(
                arguments, by_lines(on_line), lambda: progress, variables=variables, **run_options
            )
        if stall.cancelled_caught:
            raise ResticFailure(f"restic has made no progress for {STALL_S_MAX / 60:.0f} minutes")
        if outcome.code not in (0, process.INCOMPLETE) or not result.snapshot.id:
            raise outcome.failure(self._access)
        if outcome.code:
            await trio.to_thread.run_sync(
                _judge_errors, outcome, run_options.get("folder") or self._work, started_ms, result
            )
        return result

    async def restore(
        self, snapshot_id: str, into: Path, on_progress: Progress, exclude: Sequence[str] = (), only: str = ""
    ) -> None:
        """Restores a snapshot into a folder that nobody else writes to, without syncing. May also raise NoSpace.

        Pass either `exclude` (patterns of paths in the snapshot) or `only` (one such path).
        """
        sparse = await self._version() >= _SPARSE_SINCE
        done_bytes = 0
        filters = [f"--include={literal_pattern(only)}"] if only else [f"--exclude={pattern}" for pattern in exclude]

        async def on_line(line: bytes) -> None:
            nonlocal done_bytes
            if report := parse_json_line(line):
                on_progress(done_bytes := report.get("bytes_restored", 0), report.get("total_bytes", 0))

        await self.check_folder()
        arguments = [
            "restore",
            "--no-lock",
            "--json",
            *["--sparse"] * sparse,
            *filters,
            f"--target={into}",
            snapshot_id,
        ]
        outcome = await self._transfer(arguments, by_lines(on_line), lambda: done_bytes)
        if outcome.code and await trio.to_thread.run_sync(is_full, into):
            raise NoSpace("no space is left for the backup")
        if outcome.code:
            raise outcome.failure(self._access, with_first=True)
        if not sparse:
            await trio.to_thread.run_sync(dig_holes, into)

    async def dump(self, snapshot_id: str, path: str, write: Write) -> None:
        """Writes one file, or a folder as a tar archive. The output is complete only if this returns."""
        done_bytes = 0

        async def write_and_count(data: bytes) -> None:
            nonlocal done_bytes
            done_bytes += len(data)
            await write(data)

        await self.check_folder()
        outcome = await self._transfer(["dump", "--no-lock", snapshot_id, path], write_and_count, lambda: done_bytes)
        if outcome.code:
            raise outcome.failure(self._access)

    async def files(self, snapshot_id: str, on_file: Callable[[str, int], None]) -> None:
        """Calls `on_file` with the path and size of each regular file."""

        async def on_line(line: bytes) -> None:
            if (report := parse_json_line(line)).get("type") == "file":
                on_file(report["path"], report.get("size", 0))

        await self._run(["ls", "--no-lock", "--json", snapshot_id], by_lines(on_line))

    async def unlock(self) -> None:
        """Removes the locks that restic finds stale: after 30 minutes, or if their process on this host is gone."""
        await self._output_of("unlock")

    async def mark_incomplete(self, snapshot: BackupSnapshot) -> None:
        await self._output_of("tag", f"--add={tags.INCOMPLETE}", f"--remove=series={snapshot.series}", snapshot.id)

    async def forget(self, snapshot_ids: Sequence[str]) -> None:
        for start in range(0, len(snapshot_ids), IDS_AT_ONCE_MAX):
            await self._output_of("forget", *snapshot_ids[start : start + IDS_AT_ONCE_MAX])

    async def prune(self) -> None:
        """Deletes unused data, starting with wholly unused packs because repacking needs free space."""
        await self._maintain("prune", "--max-repack-size=0")
        await self._maintain("prune")

    async def tend_hidden_versions(self, purge_after_ms: int) -> HiddenVersions:
        """Measures the deleted files that an S3 bucket still stores. Purges those hidden for this long, unless 0."""
        async with open_bucket(self._access) as bucket:
            if bucket is not None:
                return await hidden_versions.tend(bucket, clock.unix_ms(), purge_after_ms)
        if purge_after_ms:
            raise ResticFailure("the target has no access key in its --env-file")
        return HiddenVersions()

    async def check(self, share: str = "") -> None:
        """Checks the structure and a fraction of the data, such as "5%" or "3/100" (the third of a hundred parts).

        Backups may run meanwhile, but a prune makes the check fail.
        """
        arguments = ["check", "--no-lock", *[f"--read-data-subset={share}"] * bool(share)]
        outcome = Outcome()

        async def stop_at_lost_packs() -> None:
            """Fails the check early if a pack is missing or truncated.

            Before 0.17, restic retries for about a minute per folder in such a pack. Those versions list these packs
            first, but only as text, so the damage is confirmed against the repository.
            """
            await outcome.error_seen.wait()
            await trio.sleep(CHECK_GRACE_S)
            pack_id = next((pack for pack in outcome.ids if outcome.first_error.startswith(f"pack {pack}:")), "")
            if not pack_id or await self._version() >= _REPAIR_SINCE:
                return
            if pack_id not in await self.packs() or await self._is_corrupt(pack_id):
                raise Outcome(stderr_lines=[outcome.first_error], ids=outcome.ids).failure(self._access)

        await _run_watched(stop_at_lost_packs, lambda: self._maintain(*arguments, outcome=outcome))

    async def packs(self) -> set[str]:
        """Returns the ids of the files that hold its data."""
        return await self._list("packs")

    async def _list(self, kind: str) -> set[str]:
        await self.check_folder()
        return {*(await self._output_of("list", kind, "--no-lock", seconds_max=STALL_S_MAX)).decode().split()}

    async def repair(self, suspects: Collection[str]) -> list[str]:
        """Makes restic forget lost data, so that the next backup stores them again.

        `suspects` are the ids that a failed check mentioned. Returns the corrupt packs among them that restic still
        relies on.
        """
        has_repair_command = await self._version() >= _REPAIR_SINCE
        existing_packs = await self.packs()
        command = ("repair", "index") if has_repair_command else ("rebuild-index",)
        try:
            await self._maintain(*command)
        except ResticFailure:
            await self._maintain(*command, "--read-all-packs")  # the index itself may be damaged
        packs = sorted(existing_packs.intersection(suspects))
        corrupt = [pack for pack in packs[:PACKS_REPAIRED_MAX] if await self._is_corrupt(pack)]
        if not (corrupt and has_repair_command):
            return corrupt
        try:
            await self._maintain("repair", "packs", *corrupt)  # saves what can still be read of them
        finally:
            for pack in corrupt:
                (self._work / f"pack-{pack}").unlink(missing_ok=True)
        return packs[PACKS_REPAIRED_MAX:]

    async def _is_corrupt(self, pack_id: str) -> bool:
        """Returns whether a pack's hash differs from its id. Bypasses the cache, which may have an intact copy."""
        digest = hashlib.sha256()

        async def add(data: bytes) -> None:
            digest.update(data)

        if (await self._transfer(["cat", "pack", "--no-lock", "--no-cache", pack_id], add, digest.digest)).code:
            await self.identify()
            return True
        return digest.hexdigest() != pack_id

    async def are_whole(self, snapshot_ids: Sequence[str]) -> bool:
        """Returns whether the index has all data of these snapshots, of which there are at most IDS_AT_ONCE_MAX."""
        try:
            await self._maintain("stats", "--no-lock", "--mode=raw-data", *snapshot_ids)
        except ResticFailure:
            await self.identify()
            return False
        return True

    async def _version(self) -> tuple[int, int]:
        match = re.search(rb"(\d+)\.(\d+)", await self._output_of("version"))
        return (int(match[1]), int(match[2])) if match else (0, 0)

    async def _maintain(self, *arguments: str, outcome: Outcome | None = None) -> None:
        if (outcome := await self._transfer(arguments, ignore, lambda: None, outcome=outcome)).code:
            raise outcome.failure(self._access, with_first=True)

    async def _transfer(
        self, arguments: Sequence[str], output: Write, progress: Callable[[], object], **run_options: Any
    ) -> Outcome:
        """Runs a command that may take hours.

        Fails if `progress` stops changing and the repository cannot be reached, because restic would wait forever for
        an unresponsive server.
        """

        async def probe() -> None:
            failures = 0
            while True:
                last_progress = progress()
                await trio.sleep(PROBE_INTERVAL_S)
                try:
                    if progress() == last_progress:
                        await self.identify()
                    failures = 0
                except ResticFailure:
                    if (failures := failures + 1 if progress() == last_progress else 0) >= PROBE_FAILURES_MAX:
                        raise

        return await _run_watched(
            probe, lambda: process.run(self._access, self._work, arguments, output, **run_options)
        )

    async def _json(self, *arguments: str, **run_options: Any) -> Any:
        """Runs a command and parses its JSON. It takes no lock, so it works after a power cut and on a full disk."""
        await self.check_folder()
        output = await self._output_of(*arguments, "--no-lock", "--json", **run_options)
        try:
            return await trio.to_thread.run_sync(json.loads, output or b"null")
        except ValueError as error:
            raise ResticFailure(f"the answer of `restic {arguments[0]}` cannot be read") from error

    async def _output_of(
        self, *arguments: str, seconds_max: float = ANSWER_S_MAX, outcome: Outcome | None = None
    ) -> bytes:
        output = bytearray()
        outcome = outcome or Outcome()

        async def collect(data: bytes) -> None:
            output.extend(data)
            if len(output) > ANSWER_BYTES_MAX:
                raise ResticFailure(f"the answer of `restic {arguments[0]}` is too long")

        with trio.move_on_after(seconds_max):
            await self._run(arguments, collect, outcome)
            return bytes(output)
        cause = f" ({outcome.failure(self._access)})" if outcome.stderr_lines else ""
        raise ResticFailure(f"the repository has not answered for {seconds_max:.0f} s{cause}")

    async def _run(self, arguments: Sequence[str], output: Write, outcome: Outcome | None = None) -> None:
        outcome = await process.run(self._access, self._work, arguments, output, outcome=outcome)
        if outcome.code:
            raise outcome.failure(self._access)


async def _run_watched(watch: Callable[[], Awaitable[None]], work: Callable[[], Awaitable[T]]) -> T:
    """Returns the result of `work`, unless `watch` raises first."""
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch)
            result = await work()
            nursery.cancel_scope.cancel()
    except ExceptionGroup as group:
        raise innermost(group) from None
    return result


def _judge_errors(outcome: Outcome, folder: Path, started_ms: int, result: BackupResult) -> None:
    """Marks the backup incomplete if files could not be read.

    A file that a task deleted meanwhile does not count, even if a new file has its name.
    """

    def vanished(report: dict[str, Any]) -> bool:
        cause = report.get("error")
        code = cause.get("Err") if isinstance(cause, dict) else None  # restic leaves it out of most reports
        if code == errno.ENOENT:
            return True
        try:
            created_ns = birth_time_ns(folder.parent / str(report.get("item", "")))
        except OSError as error:
            return error.errno in (errno.ENOENT, errno.ENOTDIR)
        return code is None and created_ns is not None and created_ns // 10**6 > started_ms

    unreadable_files = [str(report.get("item", "")) for report in outcome.errors if not vanished(report)]
    if unreadable_files or outcome.errors_dropped or not outcome.errors:
        example = (
            f", such as {unreadable_files[0].removeprefix(str(folder)).removeprefix(folder.name)[:200]!r}"
            if unreadable_files
            else ""
        )
        result.error = f"some files could not be read{example}"
        result.snapshot.incomplete = True
