"""Implements `volume backup`, `volume restore`, `backup ls` and `backup rm`.

A "run" is one backup or restore in progress. As in restic, the API calls a stored backup a "snapshot";
`options.snapshot` is a volume snapshot instead. A "history" is one lineage of a cluster's backups: a cluster that was
restored begins a new one. A "target" is a restic repository. A backup has "shrunk" if it is much smaller than the one
before, and a "drill" is a test restore into a scratch volume.
A `*_LEVEL` is a feature level: the cluster reaches it once all hosts run a version that has those features.
"""

from __future__ import annotations

import argparse
import sys
import time

from cli.commands.undo import print_undo, warn_unless_kept
from cli.commands.volumes.restored_tasks import wait_until_served
from cli.connection import connect
from cli.durations import since_unix_ms
from cli.feature_level import require_level
from cli.printing import humanize, output
from cli.progress.replaced_tasks import wait_for_replaced_tasks
from cli.progress.waiting import Wait, waiting
from cli.timeouts import Timeout, command_timeout
from connection.cluster import Cluster
from connection.failure import EXIT_FAILED, EXIT_OK, EXIT_USAGE, CommandFailed
from proto import data_backups_pb2 as messages
from proto.rules.levels import RECOVERY_LEVEL, SITES_LEVEL
from spec.formatting import plural
from spec.volumes.backups import ID_CHARACTERS, KIND_LABELS, LIVE, ORIGINAL, describe_restore
from spec.volumes.storage import MEMORY

LIST_SECONDS_MAX = 600.0
LEADERLESS_SECONDS_MAX = 120.0  # how long to keep waiting while the cluster has no leader
LINE_EVERY_SECONDS = 30.0  # interval between progress lines without a terminal
STOP_MS_DEFAULT = 600_000  # how long to wait for the tasks with the replaced data, without --timeout
PRUNE_SECONDS_MAX = 86_400.0
_MISSING_SOURCE_MESSAGE = "name a volume with --volume, or a target with --from for the state of the cluster"


def connected(options: argparse.Namespace, operation: str) -> Cluster:
    """Connects to the cluster, and checks that it supports backups to targets."""
    cluster = connect(options)
    require_level(cluster, operation, SITES_LEVEL, "backups to targets")
    return cluster


def at_unix_ms(options: argparse.Namespace) -> int:
    """Parses the --at option."""
    return since_unix_ms(options.at, time.time_ns() // 1_000_000, "--at")


def back_up(options: argparse.Namespace) -> int:
    operation = f"back up volume {options.volume}"
    cluster = connected(options, operation)
    request = messages.BackUpVolumeRequest(volume=options.volume, target=options.to, cancel=options.cancel)
    request.accept_size = options.accept_size
    request.accept_older = options.accept_older
    return follow(cluster, options, operation, cluster.ask(operation).BackUpVolume(request))


def restore(options: argparse.Namespace) -> int:
    operation = f"restore volume {options.volume}" if options.volume else "restore volumes"
    if bool(options.volume) == options.all or (options.at and options.backup):
        raise CommandFailed(operation, "name a volume or --all, and at most one of --at and --backup", EXIT_USAGE)
    if options.snapshot:
        names = ("target", "at", "backup", "other", "node", "cluster", "detach", "path", "in_place")
        if any(getattr(options, name) for name in names):
            raise CommandFailed(operation, "these options are for backups; name a backup with --backup ID", EXIT_USAGE)
        from cli.commands.volumes import changes

        options.timeout = options.timeout or "10m"
        return changes.restore(options)
    timeout = command_timeout(options) if options.timeout else None
    request = messages.RestoreVolumeRequest(
        volume=options.volume,
        target=options.target,
        at_unix_ms=at_unix_ms(options),
        snapshot=options.backup,
        name=options.other,
        replace=options.replace,
        node=options.node,
        cluster=options.cluster,
        path=options.path,
        in_place=options.in_place,
    )
    cluster = connected(options, operation)
    if options.path:
        require_level(cluster, operation, RECOVERY_LEVEL, "restores of single files")
    if options.in_place:
        output.warn("a restore in place overwrites the present data; the trash cannot keep them")
    elif options.replace and options.volume:
        warn_unless_kept(cluster, options.other or options.volume, MEMORY, "its present data are replaced")
    reply = cluster.ask(operation).RestoreVolume(request, timeout=LIST_SECONDS_MAX)
    if not reply.runs and not reply.problems and options.output != "json":
        print("No volume waits for a restore. Those of a lost host do once it is removed: fairway host rm --force HOST")
    return follow(cluster, options, operation, reply, timeout)


def remove(options: argparse.Namespace) -> int:
    operation = "remove backups"
    if not (options.volume or options.target):
        raise CommandFailed(operation, _MISSING_SOURCE_MESSAGE, EXIT_USAGE)
    cluster = connect(options)
    request = messages.RemoveBackupsRequest(volume=options.volume, target=options.target, snapshots=options.backups)
    for snapshot in cluster.ask(operation).RemoveBackups(request, timeout=PRUNE_SECONDS_MAX).snapshots:
        print(snapshot.id[:ID_CHARACTERS])
    return EXIT_OK


def ls(options: argparse.Namespace) -> int:
    volume = options.volume
    if not (volume or options.target):
        raise CommandFailed("list backups", _MISSING_SOURCE_MESSAGE, EXIT_USAGE)
    operation = f"list the backups of volume {volume}" if volume else f"list the backups at {options.target}"
    request = messages.ListBackupsRequest(
        volume=volume, target=options.target, cluster=options.cluster, allow_incomplete=True
    )
    reply = connected(options, operation).read(operation).ListBackups(request, timeout=LIST_SECONDS_MAX)
    for warning in reply.warnings:
        output.warn(warning)
    now = time.time_ns() // 1_000_000

    def row(backup: messages.BackupSnapshot) -> tuple[str, ...]:
        flags = {
            "by hand": backup.manual,
            "incomplete": backup.incomplete,
            "shrunk": backup.shrunk,
            "damaged": backup.damaged,
        }
        flags |= {"of an earlier volume": backup.earlier_volume, "of older data": backup.behind}
        kind = ", ".join([KIND_LABELS.get(backup.kind, backup.kind), *filter(flags.get, flags)])
        subject = backup.volume or backup.cluster_name
        size = humanize.size(backup.bytes) if backup.files else "-"
        origin = f"{backup.cluster_name}/{backup.history or ORIGINAL}{' (another history)' * backup.foreign}"
        return (
            backup.id[:ID_CHARACTERS],
            subject,
            _format_time(backup),
            humanize.age(backup.unix_ms, now),
            kind,
            backup.target,
            size,
            origin,
        )

    headings = ("BACKUP", "VOLUME" if volume else "CLUSTER", "TIME", "AGE", "KIND", "TARGET", "SIZE", "MADE BY")
    code = output.print_list(options, reply.snapshots, lambda snapshot: snapshot.id[:ID_CHARACTERS], headings, row)
    if (last_restore := reply.restored).id and options.output != "json" and not options.quiet:
        age = humanize.age(last_restore.result.finished_unix_ms, now)
        print(
            f"The last {'drill' if last_restore.drill_of else 'restore'} that worked was {age} ago: "
            f"{describe_restore(last_restore)}."
        )
    return EXIT_FAILED if reply.incomplete else code


def _format_time(snapshot: messages.BackupSnapshot) -> str:
    """Formats the backup's time in the form that --at accepts."""
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(snapshot.unix_ms / 1000))


def follow(
    cluster: Cluster,
    options: argparse.Namespace,
    operation: str,
    reply: messages.StartedBackups,
    timeout: Timeout | None = None,
) -> int:
    """Waits for the started runs unless --detach is given, prints their results, and returns the exit code."""
    has_failures = bool(reply.problems)
    for problem in reply.problems:
        output.warn(problem)
    interrupt_note = "It continues in the cluster."
    with waiting(cluster, operation, timeout, interrupt_note, LEADERLESS_SECONDS_MAX) as wait:
        ended_unix_ms: dict[str, int] = {}  # by subject, whose backups to several targets take turns
        for entry in reply.runs:
            entry.run.started_unix_ms = max(entry.run.started_unix_ms, ended_unix_ms.get(entry.subject_id, 0))
            for warning in entry.warnings:
                output.warn(warning)
            if entry.run.restore.shrunk:
                output.warn(
                    f"this backup has shrunk; `fairway backup ls --volume {entry.run.restore.volume}` lists larger ones"
                )
            if not options.detach:
                entry.run.result.CopyFrom(_wait(wait, operation, entry))
            result = entry.run.result
            wait_for_replaced_tasks(cluster, operation, result.stopping_task_ids, timeout or Timeout(STOP_MS_DEFAULT))
            ended_unix_ms[entry.subject_id] = result.finished_unix_ms
            if entry.run.HasField("restore") and not (options.detach or result.error):
                wait_until_served(cluster, operation, entry.subject_id, wait.deadline_s)
            for warning in result.warnings:
                output.warn(warning)
            if result.error and not (getattr(options, "cancel", False) and result.postponed):
                has_failures = True
                if options.output != "json":
                    print(f"fairway: {_describe_run(entry)} failed: {result.error}", file=sys.stderr)
            elif options.output != "json":
                print(f"Started {_describe_run(entry)}." if options.detach else _summary(entry))
                print_undo(result.trash_id)
    if options.output == "json":
        output.print_json(output.plain(reply))
    return EXIT_FAILED if has_failures else EXIT_OK


def _describe_run(entry: messages.StartedBackups.Started) -> str:
    run = entry.run
    return f"the restore of {entry.name}" if run.HasField("restore") else f"the backup of {entry.name} to {run.target}"


def _summary(entry: messages.StartedBackups.Started) -> str:
    run = entry.run
    result = entry.run.result
    if result.error:
        return f"Cancelled {_describe_run(entry)}."
    duration = humanize.duration(result.finished_unix_ms - run.started_unix_ms)
    if run.HasField("restore"):
        backup = run.restore
        source = f"{backup.id[:ID_CHARACTERS]} ({KIND_LABELS.get(backup.kind, backup.kind)} of {_format_time(backup)})"
        path = f"{run.path} in " * bool(run.path)
        return f"Restored {path}{entry.name} from backup {source} at {run.target} in {duration}."
    backup = result.snapshot
    amount = f"{humanize.size(result.bytes)}, {humanize.size(result.added_bytes)} new"
    line = f"Backed up {entry.name} to {run.target} as {backup.id[:ID_CHARACTERS]} in {duration}: {amount}."
    if backup.files_id:
        line += f"\nIt has a dump of {humanize.size(backup.dump_bytes)} and {plural(backup.files - 1, 'other file')}."
    if result.sqlite_count:
        line += f"\nIt has a consistent copy of {plural(result.sqlite_count, 'SQLite database')}."
    if backup.kind == LIVE:
        subject = "Any other database" if result.sqlite_count else "A database"
        line += f"\nThis is a live copy: tasks could change its files meanwhile. {subject} needs a dump or a snapshot."
    return line


def _wait(wait: Wait, operation: str, entry: messages.StartedBackups.Started) -> messages.BackupResult:
    request = messages.WaitBackupRequest(volume=entry.subject_id, run_id=entry.run.id)
    hint = f"`fairway volume why {entry.name}` shows it, and `volume backup --cancel` stops it"
    wait.unfinished = f"it continues: {hint}"
    redraws = sys.stderr.isatty()
    printed_s = time.monotonic()
    try:
        for state in wait.poll(lambda: wait.cluster.read(operation).WaitBackup(request), 0):  # the call itself waits
            if state.HasField("result"):
                break
            now_s = time.monotonic()
            line = f"{entry.name}: {_format_progress(state.progress)}"
            if redraws:
                print(f"\r\x1b[K{line}", end="", file=sys.stderr, flush=True)
            elif now_s > printed_s + LINE_EVERY_SECONDS:
                printed_s = now_s
                print(line, file=sys.stderr, flush=True)
    finally:
        if redraws:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
    return state.result


def _format_progress(progress: messages.BackupProgress) -> str:
    amount = f", {humanize.size(progress.bytes)}" if progress.bytes else ""
    if progress.total_bytes:
        amount += f" of {humanize.size(progress.total_bytes)} ({min(progress.bytes / progress.total_bytes, 1):.0%})"
    return (progress.phase or "starting") + amount * bool(progress.bytes)
