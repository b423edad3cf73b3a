"""Resolves a project's local mounts against the cluster's state, and uploads the missing files.

A seeded volume starts with local files as its content, and later deploys update them. A kept file is one that a deploy
does not update, because the app has changed it too.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from cli import image_archives
from cli.boundary import Boundary
from cli.feature_level import require_level
from cli.outside_files import report_outside_reads
from cli.printing import humanize
from cli.shipping.mounts import LocalMount, ResolvedMounts, ShippingRefused, resolve_mounts
from cli.shipping.packing import PackedFiles
from connection.cluster import Cluster
from connection.failure import CommandFailed
from proto import control_pb2, shipped_pb2
from proto.rules.levels import COMPOSE_LEVEL

SEND_SECONDS_MAX = 1800.0
MESSAGE_BYTES = 512 << 10
KEPT_SHOWN = 10
_KEPT_REASONS = {
    shipped_pb2.KeptFile.REASON_CHANGED: "which the app and the project have both changed",
    shipped_pb2.KeptFile.REASON_REMOVED_BY_APP: "removed by the app and changed in the project: it stays removed",
    shipped_pb2.KeptFile.REASON_REMOVED_BY_PROJECT: "changed by the app and removed from the project",
    shipped_pb2.KeptFile.REASON_ADDED: "which the app has made, and the project has too",
}


def ship(
    cluster: Cluster,
    operation: str,
    app: control_pb2.AppSpec,
    mounts: Sequence[LocalMount],
    project: Path,
    boundary: Boundary,
    *,
    plan_only: bool = False,
) -> tuple[list[str], list[str]]:
    """Resolves the mounts in `app`, and returns their descriptions and any warnings.

    Uploads the files that the cluster lacks, unless `plan_only` is set. Raises CommandFailed.
    """
    if not mounts:
        return [], []
    require_level(cluster, operation, COMPOSE_LEVEL, "files beside the Compose file")
    request = shipped_pb2.CheckShippedRequest(tenant=app.tenant, app=app.name)
    existing_volumes = {volume.name: volume.seeded for volume in _check(cluster, operation, request).volumes}
    try:
        resolved_mounts = resolve_mounts(app, mounts, project, existing_volumes, boundary)
    except ShippingRefused as refusal:
        raise CommandFailed("", str(refusal)) from refusal
    with resolved_mounts:
        report_outside_reads(cluster, operation, boundary)
        request.digests.extend(sorted(resolved_mounts.uploads))
        for volume, packed_files in sorted(resolved_mounts.seeds.items()):
            if volume in existing_volumes:
                request.updates.add(volume=volume, tree=packed_files.tree)
        reply = _check(cluster, operation, request)
        if not plan_only:
            for digest in reply.missing:
                _send(cluster, operation, resolved_mounts.uploads[digest], app.name)
        return resolved_mounts.lines, [
            *resolved_mounts.warnings,
            *_warnings(reply),
            *_special_file_warnings(resolved_mounts),
        ]


def send_if_missing(cluster: Cluster, operation: str, packed: PackedFiles) -> None:
    """Uploads files that belong to no app, unless the cluster has them. Raises CommandFailed."""
    if _check(cluster, operation, shipped_pb2.CheckShippedRequest(digests=[packed.digest])).missing:
        _send(cluster, operation, packed)


def _check(cluster: Cluster, operation: str, request: shipped_pb2.CheckShippedRequest) -> shipped_pb2.CheckShippedReply:
    return cluster.read(operation).CheckShipped(request)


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


def _warnings(reply: shipped_pb2.CheckShippedReply) -> Iterator[str]:
    for volume in reply.differences:
        if volume.problem:
            yield (
                f"volume {volume.volume} cannot be compared now ({volume.problem}): files that the app has changed "
                "are kept, and the log of its host names them"
            )
        for kept_file in volume.kept[:KEPT_SHOWN]:
            reason = _KEPT_REASONS.get(kept_file.reason, "which differs")
            yield f"volume {volume.volume} keeps {os.fsdecode(kept_file.path)}, {reason}"
        if volume.kept_count > KEPT_SHOWN:
            yield f"volume {volume.volume} keeps {volume.kept_count - KEPT_SHOWN} more files that the app has changed"


def _special_file_warnings(resolved_mounts: ResolvedMounts) -> Iterator[str]:
    for packed_files in resolved_mounts.uploads.values():
        if packed_files.left_out:
            names = ", ".join(packed_files.left_out[:KEPT_SHOWN])
            yield f"{humanize.plural(len(packed_files.left_out), 'socket or device')} stays here: {names}"
