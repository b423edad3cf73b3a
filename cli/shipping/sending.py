"""Resolves a project's local mounts against the cluster's state, and uploads the missing files."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from typing import TextIO

from cli import image_archives
from cli.feature_level import require_level
from cli.migration.left_in_docker import data_left_in_docker
from cli.outside_files import report_outside_reads
from cli.printing import humanize, output
from cli.shipping import seed_messages
from cli.shipping.app_files import AppFiles, Update
from cli.shipping.earlier_mounts import Deployed
from cli.shipping.importing import import_folder
from cli.shipping.live_folders import Live, bind_live
from cli.shipping.mounts import LocalProject, ResolvedMounts, ShippingRefused, resolve_mounts
from cli.shipping.packing import PackedFiles
from cli.shipping.seeding import Seed
from connection.cluster import Cluster
from connection.failure import CommandFailed
from proto import control_pb2, shipped_pb2
from proto.rules.levels import COMPOSE_LEVEL
from proto.shipped_pb2 import KeptFile
from proto.volume_data_pb2 import VolumeTarget
from spec.volumes.storage import slot_stem

SEND_SECONDS_MAX = 1800.0
MESSAGE_BYTES = 512 << 10
NAMES_SHOWN = 10


@dataclass
class Shipment:
    """Holds what a deploy has yet to do about its project's files, once their mounts are resolved."""

    files: AppFiles
    seeds: list[Seed] = field(default_factory=list)
    replaces_docker: bool = False  # the app may have run under Docker on this machine

    def with_losses(self, plan: control_pb2.PlanAppReply, app: control_pb2.AppSpec) -> control_pb2.PlanAppReply:
        """Adds the files that volumes would lose, or start without, to the leader's plan, in place."""
        plan.losses.extend(data_left_in_docker(app, plan.volumes_created) if self.replaces_docker else ())
        plan.losses.extend(loss for seed in self.seeds for loss in seed_messages.losses(seed))
        return plan

    def import_large_folders(self, stream: TextIO) -> None:
        """Call it when the deploy is confirmed, and before it begins. Raises CommandFailed."""
        for seed in self.seeds:
            if seed.imported is not None:
                target = VolumeTarget(app=self.files.app, volume=seed.folder.imports_into, project_folder=True)
                target.constraints.extend(text for spec in seed.folder.services for text in spec.constraints)
                import_folder(self.files.cluster, self.files.operation, target, *seed.imported, stream)

    def reporting_outcome(self, stream: TextIO) -> AbstractContextManager[None]:
        """Surrounds the wait for the deploy. The app may write until its old tasks have stopped."""
        updates = [
            Update(seed.folder.volume, seed.packed.digest, partial(self._late_warnings, seed))
            for seed in self.seeds
            if seed.is_update and seed.packed is not None
        ]
        return self.files.reporting(updates, stream)

    def _late_warnings(self, seed: Seed, _volume: str, kept: Sequence[KeptFile]) -> Iterator[str]:
        announced = {file.path for file in seed.kept}
        return seed_messages.kept_warnings(seed, self.files.app, [file for file in kept if file.path not in announced])


def ship(
    cluster: Cluster,
    operation: str,
    project: LocalProject,
    deploy: control_pb2.DeployAppRequest,
    stream: TextIO,
    *,
    plan_only: bool,
    live: Live = Live.AS_BEFORE,
) -> Shipment:
    """Resolves the mounts of the deploy's services, which need not be all, and prints what each becomes.

    Uploads the files that the cluster lacks, unless `plan_only` is set. Raises CommandFailed.
    """
    app = deploy.app
    files = AppFiles(cluster, operation, app.name, app.tenant)
    project = bind_live(files, project, deploy, live, stream, plan_only=plan_only)
    report_outside_reads(cluster, operation, project.boundary)
    if not any(mount.service in app.services for mount in project.mounts):
        return Shipment(files)
    require_level(cluster, operation, COMPOSE_LEVEL, "files beside the Compose file")
    with resolve(files, project, app) as resolved:
        report_outside_reads(cluster, operation, project.boundary)
        request = shipped_pb2.CheckShippedRequest(digests=sorted(resolved.uploads))
        for volume, seed in sorted(resolved.seeds.items()):
            if seed.packed is not None and not seed.packed.tree.HasField("facts"):
                request.updates.add(volume=volume, tree=seed.packed.tree)
        reply = files.check(request)
        for digest in () if plan_only else reply.missing:
            _send(cluster, operation, resolved.uploads[digest], app.name)
    for line in resolved.lines:
        print(line, file=stream)
    seed_warnings = (text for seed in resolved.seeds.values() for text in seed_messages.warnings(seed, app.name))
    for warning in (
        *resolved.warnings,
        *seed_warnings,
        *_older_cluster_warnings(request, reply),
        *_special_file_warnings(resolved),
    ):
        output.warn(warning)
    return Shipment(files, [*resolved.seeds.values()])


def resolve(files: AppFiles, project: LocalProject, app: control_pb2.AppSpec) -> ResolvedMounts:
    """Resolves the mounts in `app`, and neither uploads nor prints anything. Raises CommandFailed."""
    reply = files.check()
    existing = {volume.name: volume.seeded for volume in reply.volumes}

    def ask(volume: str, tree: shipped_pb2.ShippedTree) -> list[shipped_pb2.VolumeDifferences]:
        is_known = any(volume in (name, slot_stem(name)) for name in existing)
        return files.compare(volume, tree) if is_known else []

    unmounted = {volume.name for volume in reply.volumes if volume.unmounted}
    deployed_files = {volume.name: volume.deployed for volume in reply.volumes}
    deployed = Deployed(ask, deployed_files, unmounted) if reply.protects_data else None
    try:
        return resolve_mounts(app, project.mounts, project.folder, existing, project.boundary, deployed, project.spec)
    except ShippingRefused as refusal:
        raise CommandFailed("", str(refusal)) from refusal


def send_if_missing(cluster: Cluster, operation: str, packed: PackedFiles) -> None:
    """Uploads files that belong to no app, unless the cluster has them. Raises CommandFailed."""
    if AppFiles(cluster, operation, "").check(shipped_pb2.CheckShippedRequest(digests=[packed.digest])).missing:
        _send(cluster, operation, packed)


def _send(cluster: Cluster, operation: str, packed_files: PackedFiles, app: str = "") -> None:
    first_message = control_pb2.LoadImageRequest(app=app)
    image_archives.load(cluster, operation, lambda: _chunks(packed_files), first_message, timeout_s=SEND_SECONDS_MAX)


def _chunks(packed_files: PackedFiles) -> Iterator[bytes]:
    buffer = bytearray()
    for piece in packed_files.archive():
        buffer += piece
        if len(buffer) >= MESSAGE_BYTES:
            yield bytes(buffer)
            buffer.clear()
    yield bytes(buffer)


def _older_cluster_warnings(
    request: shipped_pb2.CheckShippedRequest, reply: shipped_pb2.CheckShippedReply
) -> Iterator[str]:
    """Yields the warnings for volumes whose hosts merge every file, as before feature level 19."""
    for volume in sorted({update.volume for update in request.updates} & {volume.name for volume in reply.volumes}):
        yield (
            f"until all hosts are upgraded, a deploy replaces and removes files in volume {volume} without a trash. "
            "If it holds data, set `x-fairway: {mounts: {TARGET: data}}`"
        )
    for answer in reply.differences:
        if answer.problem:
            yield (
                f"volume {answer.volume} cannot be compared now ({answer.problem}): files that the app has changed "
                "are kept, and the log of its host names them"
            )
        yield from seed_messages.conflict_warnings(answer.volume, answer.kept, answer.kept_count)


def _special_file_warnings(resolved_mounts: ResolvedMounts) -> Iterator[str]:
    for packed_files in resolved_mounts.uploads.values():
        if packed_files.left_out:
            names = ", ".join(packed_files.left_out[:NAMES_SHOWN])
            yield f"{humanize.plural(len(packed_files.left_out), 'socket or device')} stays here: {names}"
