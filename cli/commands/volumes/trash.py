"""Implements `trash ls`, `trash restore`, `trash rm` and `volume rename`.

The trash retains removed or replaced volume data on their host for a while, so that they can be restored.
"""

from __future__ import annotations

import argparse
import sys
import time
from contextlib import suppress

from cli.commands.undo import list_trash, origin_of, print_undo
from cli.commands.volumes.changes import wait_for_volume
from cli.commands.volumes.restored_tasks import wait_until_served
from cli.connection import connect
from cli.printing import humanize, output
from cli.printing.hints import with_tenant
from cli.progress.replaced_tasks import wait_for_replaced_tasks
from cli.questions import agrees, asks_first
from cli.timeouts import command_timeout
from connection.cluster import Cluster
from connection.failure import EXIT_OK, CommandFailed
from connection.plain_text import escape_controls
from proto.objects_pb2 import Volume
from proto.trash_pb2 import (
    SECRET_CHOICE_KEEP,
    SECRET_CHOICE_RESTORE,
    SECRET_CHOICE_UNSPECIFIED,
    RemoveTrashRequest,
    RenameVolumeRequest,
    RestoredVolumes,
    RestoreTrashRequest,
    TrashEntry,
)
from spec.volumes.operations import is_restoring_locally
from spec.volumes.trash import matches_id, undo_command

_SECRET_CHOICES = {None: SECRET_CHOICE_UNSPECIFIED, "restore": SECRET_CHOICE_RESTORE, "keep": SECRET_CHOICE_KEEP}


def ls(options: argparse.Namespace) -> int:
    now = time.time_ns() // 1_000_000

    def row(entry: TrashEntry) -> tuple[str, ...]:
        return (
            entry.id,
            origin_of(entry),
            entry.reason,
            entry.node or "-",
            humanize.size(entry.size_bytes) if entry.HasField("size_bytes") else "-",
            humanize.age(entry.since_unix_ms, now),
            f"in {humanize.duration(max(entry.expires_unix_ms - now, 0))}" if entry.expires_unix_ms else "never",
        )

    headings = ("ID", "ORIGIN", "CAUSE", "HOST", "SIZE", "AGE", "EXPIRES")
    entries = list_trash(connect(options), options.app)
    return output.print_list(options, entries, lambda entry: entry.id, headings, row, lambda entry: entry.tenant)


def restore(options: argparse.Namespace) -> int:
    cluster = connect(options)
    operation = "restore from the trash"
    command_timeout(options)  # validate it before changing anything
    request = RestoreTrashRequest(
        ids=options.ids, into=options.into, into_app=options.into_app, secrets=_SECRET_CHOICES[options.secrets]
    )
    reply = cluster.ask(operation).RestoreTrash(request)
    if _follow(cluster, options, operation, reply, "Restored {volume} from {source}"):
        print_undo(reply.trash_id, "The data that this replaced are")
    return EXIT_OK


def rename(options: argparse.Namespace) -> int:
    cluster = connect(options)
    operation = f"rename {options.old}"
    command_timeout(options)
    request = RenameVolumeRequest(
        old_name=options.old,
        new_name=options.new,
        app=options.app,
        replace=options.replace,
        secrets=_SECRET_CHOICES[options.secrets],
    )
    reply = cluster.ask(operation).RenameVolume(request)
    if _follow(cluster, options, operation, reply, "Renamed {source} to {volume}"):
        first_step = f"run `fairway rm {options.new}`" if options.app else "deploy the earlier file"
        rename_command = f"fairway volume rename {'--app ' * options.app}{options.new} {options.old} --replace"
        print(f"The data that this replaced are in the trash as {reply.trash_id}.", flush=True)
        print(
            with_tenant(f"To undo: {first_step}, then `{rename_command}` and `{undo_command(reply.trash_id)}`"),
            file=sys.stderr,
        )
    return EXIT_OK


def remove(options: argparse.Namespace) -> int:
    cluster = connect(options)
    operation = "delete from the trash"
    if asks_first(options):
        entries = [entry for entry in list_trash(cluster) if any(matches_id(entry.id, text) for text in options.ids)]
        lines = [escape_controls(f"{entry.id}  {origin_of(entry)}") for entry in entries]
        if lines and not agrees("\n  ".join(["This cannot be undone:", *lines]) + "\nDelete?"):
            raise CommandFailed(operation, "nothing was deleted")
    reply = cluster.ask(operation).RemoveTrash(RemoveTrashRequest(ids=options.ids))
    if options.output == "json":
        output.print_json(output.plain(reply))
    else:
        print("\n".join(reply.ids))
    return EXIT_OK


def _follow(
    cluster: Cluster, options: argparse.Namespace, operation: str, reply: RestoredVolumes, message_template: str
) -> bool:
    """Waits for the volumes and prints the result. Returns whether to print how to recover the replaced data."""

    def is_done(volume: Volume) -> bool:
        return not is_restoring_locally(volume)

    for warning in reply.warnings:
        output.warn(warning)
    wait_for_replaced_tasks(cluster, operation, reply.stopping_task_ids, command_timeout(options))
    for restored in reply.restored:
        try:
            wait_for_volume(cluster, options, operation, restored.volume_id, is_done)
        except CommandFailed:
            with suppress(CommandFailed):
                if _has_replaced_data(cluster, reply):
                    print_undo(reply.trash_id, "The data that this replaced are")
            raise
    for restored in reply.restored:
        wait_until_served(cluster, operation, restored.volume_id, command_timeout(options).begin_wait(time.monotonic()))
        if options.output != "json":
            print(message_template.format(volume=restored.volume, source=restored.source))
    if options.output == "json":
        output.print_json(output.plain(reply))
        return False
    if reply.secrets:
        print(f"Generated secrets that came along: {', '.join(reply.secrets)}")
    return _has_replaced_data(cluster, reply)


def _has_replaced_data(cluster: Cluster, reply: RestoredVolumes) -> bool:
    return bool(reply.trash_id) and any(matches_id(entry.id, reply.trash_id) for entry in list_trash(cluster))
