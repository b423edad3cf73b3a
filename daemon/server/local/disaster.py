"""Runs disaster recovery on one host: restores a backup, or recovers a surviving voter.

`Parts` holds the running components of a cluster member. A restore is *in place* if the host is still a member. The
reply's `plan` lists what is `lost` and what the operator should do `next`.
"""

from __future__ import annotations

import logging
import shutil
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import BinaryIO, Protocol

import trio

from daemon.node.config.sections import Config
from daemon.node.errors import Kind, Refused
from daemon.node.identity.identity import IdentityBroken
from daemon.node.rpc.service import Receive
from daemon.operations.backup.cluster.in_place import FormerNode, find_former_node, restore_permissions
from daemon.operations.backup.cluster.recover import plan_recovery, survivor
from daemon.operations.backup.cluster.restore import prepare_restore
from daemon.operations.backup.cluster.target_access import FILE_ORIGIN
from daemon.operations.backup.data.stored_state import StoredState
from daemon.operations.backup.data.targets import checked_access
from daemon.server.assembly.parts import Parts
from daemon.server.local.lost_identity import LostIdentity
from daemon.server.local.lost_state import require_no_other_state
from daemon.server.machine import Machine
from net.addresses import tunnel_mac
from proto import control_pb2 as control
from proto.formats.backup_file import DATA_BYTES_MAX
from proto.process import clock, damaged, durable
from raft.errors import MemberFault
from runtime.errors import RuntimeFailure
from storage.errors import StorageFailure

logger = logging.getLogger(__name__)


class Reentry(Protocol):
    """Declares what this API needs from the daemon (fairwayd.py)."""

    @property
    def parts(self) -> Parts | None: ...

    @property
    def lost_identity(self) -> LostIdentity: ...

    async def reenter(self, change: Callable[[], Awaitable[None]]) -> Parts:
        """Stops this host's cluster components, runs `change` on the files on disk, and starts them again."""


class LocalDisaster:
    """Implements Restore and Recover of the Local service. The caller must run one call at a time."""

    def __init__(self, config: Config, membership: Reentry, machine: Machine) -> None:
        self._machine = machine
        self._config = config
        self._membership = membership

    async def restore(self, receive: Receive) -> control.RestoreReply:
        """Restores a backup on a host without a cluster, or in place on one that has lost its state.

        See daemon/operations/backup/cluster/restore.py.
        """
        folder = self._config.host.state_folder / "incoming"
        description = await trio.to_thread.run_sync(self._machine.system.describe)
        try:
            await trio.to_thread.run_sync(lambda: folder.mkdir(mode=0o700, parents=True, exist_ok=True))
            with tempfile.TemporaryFile(dir=folder) as file:
                request = await _receive_backup(receive, file)
                source = None
                if request.HasField("source"):
                    source = StoredState(self._machine.repository, checked_access(request.source), folder)
                    request.sealing_key = await source.fetch(request, file)
                file.seek(0)
                former_node, warnings = await self._prepare_in_place(request, file)
                prepared_restore = await trio.to_thread.run_sync(
                    prepare_restore,
                    self._config,
                    file,
                    request,
                    description,
                    clock.unix_ms(),
                    tunnel_mac,
                    self._machine.sockets,
                    source.origin if source is not None else FILE_ORIGIN,
                )
                prepared_restore.reply.plan.lost.extend(warnings)
                prepared_restore.reply.plan.next.extend(source.warnings if source is not None else ())
                if former_node is not None:
                    restore_permissions(
                        former_node,
                        prepared_restore.store,
                        prepared_restore.identity.node_id,
                        prepared_restore.now_unix_ms,
                    )
                if request.plan_only:
                    return control.RestoreReply(
                        plan=prepared_restore.reply.plan, cluster_name=prepared_restore.reply.cluster_name
                    )
                in_place = self._membership.parts is not None
                parts = await self._membership.reenter(
                    lambda: trio.to_thread.run_sync(self._replace_state, in_place, prepared_restore.write)
                )
                await _load_files(parts, file)
                if source is not None:
                    prepared_restore.reply.plan.next.extend(
                        await source.load_images(parts.runtime.images, parts.images.changed)
                    )
        except (OSError, StorageFailure, MemberFault, IdentityBroken) as error:
            raise Refused(f"not restored: {error}", Kind.NOT_POSSIBLE) from error
        return prepared_restore.reply

    async def _prepare_in_place(
        self, request: control.RestoreRequest, backup: BinaryIO
    ) -> tuple[FormerNode | None, list[str]]:
        """Returns this host's node in the backup (None if new) and data-loss warnings. Raises Refused, OSError."""
        parts = self._membership.parts
        lost_identity = self._membership.lost_identity
        if request.rehearsal and (parts is not None or await trio.to_thread.run_sync(lost_identity.is_lost)):
            raise Refused("cannot restore: a rehearsal needs a host that belongs to no cluster", Kind.NOT_POSSIBLE)
        if parts is not None:
            losses = await require_no_other_state(parts, "restore")
            membership = parts.identity.membership
            request.address = request.address or parts.voter_directory.own_address()
            former_node = await trio.to_thread.run_sync(
                find_former_node, request, backup, membership.node_name, membership.cluster_id
            )
            return former_node, losses
        if await trio.to_thread.run_sync(lost_identity.is_lost):
            await trio.to_thread.run_sync(lost_identity.prepare_replacement)
            return await trio.to_thread.run_sync(
                lambda: find_former_node(request, backup, lost_identity.name(), "")
            ), []
        return None, []

    def _replace_state(self, in_place: bool, write: Callable[[], None]) -> None:
        raft = self._config.host.state_folder / "raft"
        if in_place:
            logger.warning("the state that the backup replaces is kept in %s", damaged.set_aside(raft))
        else:
            self._membership.lost_identity.set_state_aside()
            set_aside(raft)
        write()

    async def recover(self, request: control.RecoverRequest) -> control.RecoverReply:
        """Recovers a voter that has lost its majority for good; see daemon/operations/backup/cluster/recover.py."""
        parts = self._membership.parts
        if parts is None or parts.voter is None:
            raise Refused("cannot recover: this host is no voter of a cluster", Kind.NOT_POSSIBLE)
        plan = await plan_recovery(parts.voter, parts.view)
        if request.plan_only:
            return control.RecoverReply(plan=plan)
        recovery = survivor(parts.voter, clock.unix_ms())
        try:
            await self._membership.reenter(
                lambda: trio.to_thread.run_sync(recovery.become_sole_voter, request.last_index)
            )
        except (OSError, MemberFault) as error:
            raise Refused(f"not recovered: {error}", Kind.NOT_POSSIBLE) from error
        message = f"This host is the only voter now. The state as it was before is kept in {recovery.kept}."
        return control.RecoverReply(plan=plan, message=message)


async def _load_files(parts: Parts, backup: BinaryIO) -> None:
    """Loads the files of Compose projects from the backup.

    Failures are only logged, since the next deploy sends the files again.
    """
    try:
        await parts.file_archives.load(backup)
    except (RuntimeFailure, OSError) as error:
        logger.error("the files of projects in the backup could not be stored: %s", error)


async def _receive_backup(receive: Receive, file: BinaryIO) -> control.RestoreRequest:
    """Writes the streamed data to `file`, and returns the first message without its data."""
    first: control.RestoreRequest | None = None
    size_bytes = 0
    while (message := await receive()) is not None:
        first = first or message
        size_bytes += len(message.data)
        if size_bytes > DATA_BYTES_MAX:
            raise Refused(f"the backup is larger than {DATA_BYTES_MAX >> 30} GiB", Kind.EXHAUSTED)
        await trio.to_thread.run_sync(file.write, message.data)
    if first is None:
        raise Refused("cannot restore: no backup was sent")
    first.ClearField("data")
    return first


def set_aside(raft_folder: Path) -> None:
    """Renames obsolete Raft state to raft.removed for inspection, replacing any earlier copy."""
    if raft_folder.exists():
        old_folder = raft_folder.with_name("raft.removed")
        shutil.rmtree(old_folder, ignore_errors=True)
        durable.rename(raft_folder, old_folder)
