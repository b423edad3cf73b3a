"""Implements the control API's check of the files beside a Compose file.

A deploy uploads ("ships") these project files, and may copy them into a volume, which is then *seeded*. The check finds
the files that the cluster lacks, and asks the hosts of seeded volumes what an update would do there.
"""

from __future__ import annotations

from contextlib import suppress

import grpc
import trio

from daemon.access.call import Call
from daemon.access.images import importer_of
from daemon.node.errors import Refused
from daemon.state.claims import has_held_data
from daemon.state.images import Scopes, app_scopes, image_of_digest
from daemon.state.releases import belongs_to_app
from daemon.workloads.deploy.live_folders import is_live_path, live_folder_of
from proto import objects_pb2 as objects
from proto import shipped_pb2 as shipped
from proto.process.grpc_trio import call as answered
from proto.rules.levels import DATA_SAFETY_LEVEL
from raft.cluster_level import feature_level_of
from raft.store import Store
from spec.volumes.storage import slot_stem

COMPARE_S_MAX = 20.0
COMPARES_AT_ONCE_MAX = 8


class ControlProjectFiles:
    """Runs on the leader."""

    async def check_shipped(self, request: shipped.CheckShippedRequest, call: Call) -> shipped.CheckShippedReply:
        call = call.in_tenant(request.tenant)
        store = await call.current_store()
        # A request without an app is about the package of an upgrade. Only a copy that the caller has uploaded counts.
        scopes = app_scopes(store, call.tenant, request.app) if request.app else importer_of(call.access).scopes
        key = call.tenant, request.app
        app_volumes = store.table(objects.Volume).by("app", key)
        volumes = {volume.meta.name: volume for volume in app_volumes if not (volume.removing or volume.live_path)}
        deployed = _deployed_files(store, key)
        has_services = any(not service.removing for service in store.table(objects.Service).by("app", key))
        reply = shipped.CheckShippedReply(
            missing=[digest for digest in request.digests if not _is_at_hand(store, scopes, digest)],
            volumes=[
                shipped.AppVolume(
                    name=name,
                    seeded=volumes[name].seeded,
                    deployed=deployed.get(name, ()),
                    unmounted=has_services and name not in deployed,
                )
                for name in sorted(volumes)
            ],
            protects_data=feature_level_of(store) >= DATA_SAFETY_LEVEL,
            live_folder=live_folder_of(store, key),
            has_copies=_has_copies(store, key),
        )
        paths = [path for path in request.live_paths if is_live_path(store, key, path)]
        if paths and reply.HasField("live_folder"):
            with suppress(Refused, grpc.aio.AioRpcError):  # then no task runs there that the deploy could stop
                stub = call.host(call.node(reply.live_folder.node_id))
                search = stub.FindMissingPaths(shipped.HostPaths(paths=paths), timeout=COMPARE_S_MAX)
                missing: shipped.HostPaths = await answered(search)  # type: ignore[arg-type]
                reply.missing_live_paths.extend(missing.paths)
        limiter = trio.CapacityLimiter(COMPARES_AT_ONCE_MAX)

        async def compare(volume: objects.Volume, tree: shipped.ShippedTree) -> None:
            async with limiter:
                differences = await self._compare(call, volume, tree)
            differences.volume = volume.meta.name
            if reply.protects_data or differences.kept_count or differences.problem:
                reply.differences.append(differences)

        async with trio.open_nursery() as nursery:
            for update in request.updates:
                for name, volume in volumes.items():
                    is_slot = slot_stem(name) == update.volume and name not in deployed
                    if (name == update.volume or is_slot) and has_held_data(volume):
                        nursery.start_soon(compare, volume, update.tree)
        reply.differences.sort(key=lambda differences: differences.volume)
        return reply

    async def _compare(
        self, call: Call, volume: objects.Volume, tree: shipped.ShippedTree
    ) -> shipped.VolumeDifferences:
        request = shipped.CompareVolumeRequest(volume_id=volume.meta.id, tree=tree)
        try:
            stub = call.host(call.node(volume.node_id))
            differences: shipped.VolumeDifferences = await answered(stub.CompareVolume(request, timeout=COMPARE_S_MAX))  # type: ignore[arg-type]
        except Refused as refused:
            return shipped.VolumeDifferences(problem=refused.message)
        except grpc.aio.AioRpcError as error:
            if error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
                return shipped.VolumeDifferences(problem=f"{call.node_name(volume.node_id)} does not answer")
            return shipped.VolumeDifferences(problem=error.details() or error.code().name)
        return differences


def _is_at_hand(store: Store, scopes: Scopes, digest: str) -> bool:
    """Returns whether a host that is up holds these files. A restored cluster knows of files that none has."""
    holders = (node_id for image in store.table(objects.Image).by("manifest", digest) for node_id in image.node_ids)
    nodes = filter(None, map(store.table(objects.Node).get, holders))
    is_known = image_of_digest(store, scopes, digest) is not None
    return is_known and any(node.state == objects.NODE_STATE_READY for node in nodes)


def _has_copies(store: Store, key: tuple[str, str]) -> bool:
    services = (service for service in store.table(objects.Service).by("app", key) if belongs_to_app(service))
    volumes = (volume for volume in store.table(objects.Volume).by("app", key) if not volume.removing)
    return any(volume.seeded and not volume.live_path for volume in volumes) or any(
        mount.HasField("shipped") for service in services for mount in service.spec.container.mounts
    )


def _deployed_files(store: Store, key: tuple[str, str]) -> dict[str, list[shipped.ShippedFiles]]:
    """Returns the different project files with which an app's services mount each volume, by its name."""
    deployed: dict[str, list[shipped.ShippedFiles]] = {}
    for service in store.table(objects.Service).by("app", key):
        for mount in service.spec.container.mounts:
            if mount.kind == objects.Mount.KIND_VOLUME and not service.removing:
                files = deployed.setdefault(mount.source, [])
                files += [mount.shipped] if mount.HasField("shipped") and mount.shipped not in files else []
    return deployed
