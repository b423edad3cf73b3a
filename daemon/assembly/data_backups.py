"""The feature of backups to restic repositories."""

from __future__ import annotations

from collections.abc import Iterator

from daemon.api.control.backup_checks import ControlBackupChecks
from daemon.api.control.data_backups import ControlDataBackups
from daemon.assembly.feature import Feature
from daemon.assembly.parts import Parts
from daemon.data_backup.backing_up import BackupMaker
from daemon.data_backup.hooks import Hooks
from daemon.data_backup.leading import BackupController
from daemon.data_backup.on_host import HostBackups
from daemon.data_backup.restoring import Restorer
from daemon.data_backup.stored_state import StateWriter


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
