"""Implements `volume create`, `grow`, `snapshot`, `restore`, `clone`, `move`, `convert`, `reset` and `rm`.

A per-slot volume, such as `data.2`, belongs to one replica of a service. Removed data stay in the "trash" for a while.
A `*_LEVEL` is a feature level: the cluster reaches it once all hosts run a version that has those features.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any

from cli.commands import standalone
from cli.commands.inspect import fetch
from cli.commands.undo import announce_removal, print_undo, warn_unless_kept
from cli.commands.volumes.schedule_options import SCHEDULES_FEATURE_NAME, policy_from_options
from cli.connection import connect
from cli.feature_level import require_level
from cli.printing import output
from cli.progress.waiting import waiting
from cli.timeouts import command_timeout
from connection.cluster import Cluster, feature_level_of
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto.objects_pb2 import Volume
from proto.rules.levels import DATA_LEVEL, ORDER_LEVEL, RECOVERY_LEVEL, STORAGE_LEVEL
from proto.standalone_pb2 import StandalonePart
from proto.storage_pb2 import ChangeVolumeRequest, Claim, Storage
from spec.problems import Diagnostics, KeyPath
from spec.volumes.storage import (
    CSI,
    SIZE,
    STORAGE,
    format_driver,
    full_name,
    slot_stem,
    standalone_problems,
    take_driver_options,
    volume_and_slots,
)

POLL_S_MAX = 1.0
Done = Callable[[Volume], bool]  # returns whether a change to the volume has finished


def _storage_from_options(options: argparse.Namespace, operation: str, driver_options: Sequence[str] = ()) -> Storage:
    storage = Storage(driver=options.driver)
    findings = Diagnostics()
    values = {field.key: getattr(options, field.key) for field in STORAGE.fields}
    STORAGE.read({key: value for key, value in values.items() if value}, storage, KeyPath(findings))
    remaining_options = dict(option.partition("=")[::2] for option in driver_options)
    take_driver_options(remaining_options, storage, KeyPath(findings))
    if remaining_options:
        KeyPath(findings)["opt"].refuse("needs the driver image, memory, block or csi; define others in a Compose file")
    if problems := findings.problems or standalone_problems(storage):
        raise CommandFailed(operation, "; ".join(map(str, problems)), EXIT_USAGE)
    return storage


def create(options: argparse.Namespace) -> int:
    storage = _storage_from_options(options, "create a volume", options.opt)
    policy = policy_from_options(options, "create a volume")
    if policy.ByteSize() and not policy.target:
        raise CommandFailed("create a volume", "name the target of its backups with --backup-to", EXIT_USAGE)
    cluster = connect(options)
    if policy.target:
        require_level(cluster, "create a volume", RECOVERY_LEVEL, SCHEDULES_FEATURE_NAME)
    if storage.ByteSize() or options.node:
        require_level(cluster, "create a volume", STORAGE_LEVEL, "drivers and pools")
    extra_fields = StandalonePart(
        storage=storage if storage.ByteSize() else None, backup=policy if policy.target else None
    )
    extra_fields.node = options.node
    standalone.create(options, extra_fields)
    if options.node:
        for name in options.names:
            volume_id = next(volume.meta.id for volume in fetch(cluster, "volume", name).volumes if not volume.app)
            wait_for_volume(cluster, options, f"create volume {name}", volume_id, _is_settled)
    return EXIT_OK


def remove(options: argparse.Namespace) -> int:
    cluster = connect(options)
    volumes: list[Volume] = []
    for name in options.names:
        with contextlib.suppress(CommandFailed):  # the removal itself reports the error
            volumes += fetch(cluster, "volume", name).volumes
    announce_removal(options, cluster, "remove volumes", volumes)
    if feature_level_of(cluster, "remove volumes") < STORAGE_LEVEL:
        return standalone.remove(options)
    for name in options.names:
        reply = cluster.ask(f"remove volume {name}").ChangeVolume(
            ChangeVolumeRequest(volume=name, remove=True, force=options.force)
        )
        print(name)
        print_undo(reply.trash_id, "Its data are")
    _warn_of_remaining_volumes(cluster, options.names)
    return EXIT_OK


def _warn_of_remaining_volumes(cluster: Cluster, names: Sequence[str]) -> None:
    """Warns of the empty volumes that have replaced removed ones, and of per-slot volumes, such as `data.2`, that
    remain after `data` was removed. Those hold the actual data."""
    try:
        remaining_names = [full_name(volume) for volume in fetch(cluster, "volume", "").volumes if not volume.removing]
    except CommandFailed:  # the removal has succeeded all the same
        return
    if slots := sorted(name for name in remaining_names if slot_stem(name) in names):
        output.warn(f"the volumes of single tasks stay; to remove them: fairway volume rm {' '.join(slots)}")
    for name in sorted({*names} & {*remaining_names} - {*map(slot_stem, slots)}):
        output.warn(f"a service still mounts {name}, so it stays listed and starts empty with the next task")


def grow(options: argparse.Namespace) -> int:
    try:
        size_bytes = SIZE.parse(options.size)
    except ValueError as error:
        raise CommandFailed(f"grow volume {options.volume}", f"the size {error}", EXIT_USAGE) from None

    def is_grown(volume: Volume) -> bool:
        if volume.grow_problem:
            raise CommandFailed(f"grow volume {options.volume}", volume.grow_problem)
        return not volume.node_id or volume.size_bytes >= size_bytes

    volume = _change(options, "grow", is_grown, grow_bytes=size_bytes)
    return _print_result(options, volume, f"Volume {options.volume} has {SIZE.format_value(size_bytes)}")


def snapshot(options: argparse.Namespace) -> int:
    if options.rm:
        if not options.name:
            raise CommandFailed("remove a snapshot", "name the snapshot", EXIT_USAGE)
        warn_unless_kept(connect(options), options.volume, CSI, "the snapshot is deleted")
        return _print_result(options, _remove_snapshot(options, options.name), options.name)
    name = options.name or time.strftime("%Y%m%d-%H%M%S", time.gmtime())
    volume = _take_snapshot(options, name)
    if options.output != "json":  # scripts read the name from standard output
        print(f"Took a snapshot. To go back to it: fairway volume restore {options.volume} {name}", file=sys.stderr)
    return _print_result(options, volume, name)


def restore(options: argparse.Namespace) -> int:
    volume = _change(options, "restore", lambda volume: not volume.HasField("restore"), restore=options.snapshot)
    return _print_result(options, volume, f"Restored volume {options.volume} to {options.snapshot}")


def clone(options: argparse.Namespace) -> int:
    cluster = connect(options)
    operation = f"clone volume {options.volume}"
    if options.snapshot:
        volume = _change(options, "clone", _is_settled, clone=options.name, from_snapshot=options.snapshot)
    elif feature_level_of(cluster, operation) >= ORDER_LEVEL:
        volume = _clone_present_data(cluster, options, operation)
    else:
        volume = _clone_step_by_step(options)
    return _print_result(options, volume, options.name)


def _clone_present_data(cluster: Cluster, options: argparse.Namespace, operation: str) -> Volume:
    """Waits while the cluster takes a temporary snapshot, makes the clone and removes the snapshot."""
    command_timeout(options)  # validate it before changing anything
    reply = cluster.ask(operation).ChangeVolume(ChangeVolumeRequest(volume=options.volume, clone=options.name))

    def is_taken(source: Volume) -> bool:
        return all(snapshot.handle for snapshot in source.snapshots if snapshot.clone_id == reply.volume_id)

    def is_removed(source: Volume) -> bool:
        return all(snapshot.id != new_volume.source.snapshot.id for snapshot in source.snapshots)

    wait_for_volume(cluster, options, operation, reply.source_id, is_taken)
    new_volume = wait_for_volume(cluster, options, operation, reply.volume_id, _is_settled)
    try:
        wait_for_volume(cluster, options, operation, reply.source_id, is_removed)
    except CommandFailed as failure:
        output.warn(f"the temporary snapshot {new_volume.source.snapshot.name} may be left: {failure.message}")
    return new_volume


def _clone_step_by_step(options: argparse.Namespace) -> Volume:
    """Clones a volume on an older cluster, where the client must take and remove the temporary snapshot."""
    name = f"clone-{time.time_ns()}"
    _take_snapshot(options, name)
    try:
        return _change(options, "clone", _is_settled, clone=options.name, from_snapshot=name)
    finally:
        try:
            _remove_snapshot(options, name, skip_trash=True)
        except CommandFailed:
            output.warn(f"remove the snapshot later: fairway volume snapshot --rm {options.volume} {name}")


def move(options: argparse.Namespace) -> int:
    volume = _change(options, "move", _is_settled, move=options.node, force=options.force)
    return _print_result(options, volume, f"Volume {options.volume} is on {options.node}")


def convert(options: argparse.Namespace) -> int:
    operation = f"convert volume {options.volume}"
    storage = _storage_from_options(options, operation)
    cluster = connect(options)
    require_level(cluster, operation, DATA_LEVEL, "conversions")

    def is_converted(volume: Volume) -> bool:
        return not volume.HasField("conversion")

    named_volume = _change(options, "convert", is_converted, convert=storage)
    for volume in volume_and_slots(named_volume, fetch(cluster, "volume", "").volumes):
        wait_for_volume(cluster, options, f"convert volume {full_name(volume)}", volume.meta.id, is_converted)
    return _print_result(
        options, named_volume, f"Volume {options.volume} has the driver {format_driver(named_volume.storage)}"
    )


def reset(options: argparse.Namespace) -> int:
    cluster = connect(options)
    request = ChangeVolumeRequest(volume=options.volume, reset=True)
    volume_id = cluster.ask(f"reset volume {options.volume}").ChangeVolume(request).volume_id
    volume = fetch(cluster, "volume", volume_id).volumes[0]
    outcome = "starts with the project's files of the last deploy" if volume.seeded else "starts empty"
    if volume.live_path:
        outcome = f"goes on with what {volume.live_path} has"
    return _print_result(options, volume, f"Volume {options.volume} {outcome}")


def adopt(options: argparse.Namespace) -> int:
    require_level(connect(options), f"adopt data for volume {options.volume}", RECOVERY_LEVEL, "adoptions")
    volume = _change(options, "adopt data for", _is_settled, adopt=options.node)
    return _print_result(options, volume, f"Volume {options.volume} has the data that were on {options.node}")


def _take_snapshot(options: argparse.Namespace, name: str) -> Volume:
    """Takes a snapshot, and waits until it exists, which is when it has a `handle` from the volume's driver."""
    return _change(
        options, "snapshot", lambda volume: all(snapshot.handle for snapshot in volume.snapshots), snapshot=name
    )


def _remove_snapshot(options: argparse.Namespace, name: str, skip_trash: bool = False) -> Volume:
    def is_gone(volume: Volume) -> bool:
        return all(snapshot.name != name for snapshot in volume.snapshots)

    return _change(options, "remove a snapshot of", is_gone, remove_snapshot=name, force=skip_trash)


def _is_settled(volume: Volume) -> bool:
    """Returns whether no creation or move of the volume is in progress.

    Its `claim` is a host's right to write to it.
    """
    return not volume.HasField("claim") or (volume.claim.state == Claim.STATE_ACTIVE and not volume.HasField("move"))


def _change(options: argparse.Namespace, verb: str, done: Done, **change: Any) -> Volume:
    cluster = connect(options)
    operation = f"{verb} volume {options.volume}"
    command_timeout(options)  # validate it before changing anything
    reply = cluster.ask(operation).ChangeVolume(ChangeVolumeRequest(volume=options.volume, **change))
    volume = wait_for_volume(cluster, options, operation, reply.volume_id, done)
    print_undo(reply.trash_id)
    return volume


def wait_for_volume(
    cluster: Cluster, options: argparse.Namespace, operation: str, volume_id: str, done: Done
) -> Volume:
    with waiting(
        cluster, operation, command_timeout(options), f"It continues; see: fairway volume why {volume_id}"
    ) as wait:
        for volume in wait.poll(lambda: fetch(cluster, "volume", volume_id).volumes[0], POLL_S_MAX):
            if problem := volume.failure.message or volume.problem:
                raise CommandFailed(operation, problem)
            if done(volume):
                break
    return volume


def _print_result(options: argparse.Namespace, volume: Volume, text: str) -> int:
    if options.output == "json":
        output.print_json(output.plain(volume))
    else:
        print(text)
    return EXIT_OK
