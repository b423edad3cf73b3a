"""The feature of backups to restic repositories."""

from __future__ import annotations

from collections.abc import Iterator

from daemon.api.control.data_backups import ControlDataBackups
from daemon.assembly.feature import Feature
from daemon.assembly.parts import Parts
from daemon.data_backup.hooks import Hooks
from daemon.data_backup.leading import BackupKeeper
from daemon.data_backup.on_host import HostBackups
from daemon.data_backup.stored_state import StateWriter


def data_backups(parts: Parts) -> Iterator[Feature]:
    repository, agent = parts.machine.repository, parts.agent
    hooks = Hooks(parts.runtime, parts.config.host.run_folder / "backup-hooks")
    own = HostBackups(
        parts.keeper.host,
        parts.serving,
        parts.imports,
        hooks,
        parts.dump_gate,
        agent.running,
        agent.settled,
        repository,
    )
    yield Feature(side_loops={"backups of volumes": own.run}, followers=[own.changed], host_handlers=[own])
    if (voter := parts.voter) is not None:
        keeper = BackupKeeper(
            voter, repository, StateWriter(voter, parts.file_archives, parts.images, parts.runtime.images)
        )
        yield Feature(leader_loops=keeper.loops(), control_handlers=[ControlDataBackups(keeper, repository)])
