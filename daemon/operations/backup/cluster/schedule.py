"""Writes scheduled backups: each voter that is configured for them writes its own and keeps the newest few.

A voter writes the state that it has applied, which trails the leader slightly. Without a quorum it writes no backup,
because its state may be long out of date.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO

import trio

from daemon.node.config.sections import BackupConfig
from daemon.node.errors import Kind, Refused
from daemon.node.identity.identity import Identity
from daemon.operations.backup.cluster.create import backup_pieces
from daemon.operations.backup.cluster.project_files import FileArchives
from daemon.operations.backup.cluster.schedule_plan import file_name, newest_unix_ms, plan_schedule
from daemon.state.rehearsal import is_real, is_rehearsal
from proto.formats.backup_envelope import Envelope
from proto.formats.passphrase import WrongPassphrase, new_seal, passphrase_of, sealing_key
from proto.process import clock, durable
from raft.member import Member

logger = logging.getLogger(__name__)

RETRY_S = 60.0
POLL_INTERVAL_S_MAX = 600.0  # longest sleep, since the clock or the folder's content may change meanwhile
STALLED_S = 3600.0
PASSPHRASE_FILE_BYTES_MAX = 65_536


class ScheduledBackups:
    """Writes this voter's scheduled backups. `problem` is the error of the last attempt, or empty."""

    def __init__(
        self,
        config: BackupConfig,
        member: Member,
        identity: Identity,
        archives: FileArchives,
        now_unix_ms: Callable[[], int],
    ) -> None:
        self.problem = ""
        self._polled_s = clock.monotonic_s()
        self.newest_unix_ms: int | None = None  # 0: there is no backup; None: the folder was not read yet
        self._config = config
        self._folder = Path(config.folder)
        self._member = member
        self._identity = identity
        self._archives = archives
        self._now_unix_ms = now_unix_ms

    def current_problem(self) -> str:
        """Returns why no backups are being made: an attempt failed, or hangs, as on a network file system."""
        if self._config.folder and clock.monotonic_s() - self._polled_s > STALLED_S:
            return f"the scheduled backup to {self._folder} has not finished for {STALLED_S / 60:.0f} minutes"
        return self.problem

    async def run(self) -> None:
        """Makes backups until cancelled; returns at once if none are configured."""
        if not self._config.folder:
            return
        while True:
            try:
                wait_s = await self._step()
                self.problem = ""
            except (OSError, Refused, WrongPassphrase) as error:
                self.problem = f"the scheduled backup to {self._folder} failed: {error}"
                logger.error("%s", self.problem)
                wait_s = RETRY_S
            self._polled_s = clock.monotonic_s()
            await trio.sleep(min(wait_s, POLL_INTERVAL_S_MAX))

    async def _step(self) -> float:
        """Writes a backup if one is due, removes old ones, and returns the seconds until the next poll."""
        if not self._member.status().quorum:
            return 1.0
        # A rehearsal is a practice copy of a cluster, and must not write to the original cluster's folder.
        if not is_real(self._member.store):
            return RETRY_S if is_rehearsal(self._member.store) else 1.0
        name = self._identity.membership.cluster_name
        file_names = await trio.to_thread.run_sync(self._list_backups)
        step = plan_schedule(file_names, name, self._now_unix_ms(), self._config.every_ms, self._config.keep)
        if step.due:
            await self._write(name)
            file_names = await trio.to_thread.run_sync(self._list_backups)
            step = plan_schedule(file_names, name, self._now_unix_ms(), self._config.every_ms, self._config.keep)
        for old_name in step.remove:
            (self._folder / old_name).unlink(missing_ok=True)
            logger.info("removed the old backup %s", old_name)
        return max(step.wait_ms / 1000, 1.0)

    def _list_backups(self) -> list[str]:
        durable.make_folder(self._folder, 0o700)
        names = [path.name for path in self._folder.iterdir() if path.is_file()]
        cluster_name = self._identity.membership.cluster_name
        self.newest_unix_ms = newest_unix_ms(names, cluster_name, self._now_unix_ms(), self._config.every_ms)
        return names

    async def _write(self, cluster_name: str) -> None:
        seal = new_seal()
        passphrase = await trio.to_thread.run_sync(self._passphrase)
        key = await trio.to_thread.run_sync(sealing_key, passphrase, seal)
        now_unix_ms = self._now_unix_ms()
        path = self._folder / file_name(cluster_name, now_unix_ms, self._member.store.revision)
        temporary_path = path.with_name(f".{path.name}.unfinished")
        try:
            with await trio.to_thread.run_sync(_create_file, temporary_path) as file:
                envelope = Envelope(file, seal, key) if self._config.encrypt else None
                async with contextlib.aclosing(
                    backup_pieces(self._member, self._identity, self._archives, seal, key, now_unix_ms)
                ) as pieces:
                    async for piece in pieces:
                        await trio.to_thread.run_sync((envelope or file).write, piece)
                if envelope is not None:
                    await trio.to_thread.run_sync(envelope.finish)
                await trio.to_thread.run_sync(file.flush)
            await trio.to_thread.run_sync(durable.replace, temporary_path, path)
        except BaseException:
            temporary_path.unlink(missing_ok=True)
            raise
        logger.info("wrote the backup %s (%d bytes)", path, path.stat().st_size)

    def _passphrase(self) -> bytes:
        path = Path(self._config.passphrase_file)
        try:
            with path.open("rb") as file:
                if os.fstat(file.fileno()).st_mode & 0o077:
                    raise Refused(f"{path} can be read by others than its owner: chmod 600 it", Kind.NOT_POSSIBLE)
                return passphrase_of(file.read(PASSPHRASE_FILE_BYTES_MAX))
        except OSError as error:
            raise Refused(f"the passphrase file {path}: {error.strerror}", Kind.NOT_POSSIBLE) from error


def _create_file(path: Path) -> BinaryIO:
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600), "wb")
