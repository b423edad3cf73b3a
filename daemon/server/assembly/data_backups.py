"""The feature of backups to restic repositories."""

from __future__ import annotations

from collections.abc import Iterator

from daemon.operations.backup.data.agent import HostBackups
from daemon.operations.backup.data.controller import BackupController
from daemon.operations.backup.data.create import BackupMaker
from daemon.operations.backup.data.hooks import Hooks
from daemon.operations.backup.data.restore import Restorer
from daemon.operations.backup.data.stored_state import StateWriter
from daemon.server.api.control.backup_checks import ControlBackupChecks
from daemon.server.api.control.data_backups import ControlDataBackups
from daemon.server.assembly.feature import Feature
from daemon.server.assembly.parts import Parts


def data_backups(parts: Parts) -> Iterator[Feature]:
    repository, agent = parts.machine.repository, parts.agent
    hooks = Hooks(parts.runtime, parts.config.host.run_folder / "backup-hooks")
    maker = BackupMaker(parts.keeper.host, parts.serving, hooks)
    restorer = Restorer(parts.view, parts.imports, hooks, parts.dump_gate, agent.may_have)
    own = HostBackups(parts.keeper.host, hooks, maker, restorer, agent.running, agent.settled, repository)
    yield Feature(side_loops={"backups of volumes": own.run}, followers=[own.changed], host_handlers=[own])
    if (voter := parts.voter) is not None:
        state = StateWriter(voter, parts.file_archives, parts.images, parts.runtime.images)
        controller = BackupController(voter, repository, state)
        handlers = [ControlDataBackups(controller, repository), ControlBackupChecks(controller.upkeep)]
        yield Feature(leader_loops=controller.loops(), control_handlers=handlers)
