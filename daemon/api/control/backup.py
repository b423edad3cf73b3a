"""Backups for operators: streamed from the leader, of all that was committed before the call."""

from __future__ import annotations

import contextlib

from daemon.access.call import Call
from daemon.backup.project_files import FileArchives
from daemon.backup.writing import backup_pieces
from daemon.rpc.service import Send
from proto import control_pb2 as control
from proto.process import clock


class ControlBackup:
    """Runs on the leader."""

    def __init__(self, archives: FileArchives) -> None:
        self._archives = archives

    async def create_backup(self, request: control.CreateBackupRequest, call: Call, send: Send) -> None:
        await call.current_store()
        await call.audit()
        seal, key = request.seal, request.sealing_key
        made = backup_pieces(call.member, call.identity, self._archives, seal, key, clock.unix_ms())
        async with contextlib.aclosing(made) as pieces:
            async for piece in pieces:
                await send(control.BackupChunk(data=piece))
