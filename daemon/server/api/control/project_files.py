"""Implements the control API's check of the files beside a Compose file.

A deploy uploads ("ships") these project files, and may copy them into a volume, which is then *seeded*. The check finds
the files that the cluster lacks. It also finds the files that the app has changed in a seeded volume: an update does
not overwrite them, so they count as *kept*.
"""

from __future__ import annotations

import grpc

from daemon.access.call import Call
from daemon.access.images import importer_of
from daemon.node.errors import Refused
from daemon.state.images import app_scopes, image_of_digest
from proto import objects_pb2 as objects
from proto import shipped_pb2 as shipped
from proto.process.grpc_trio import call as answered

COMPARE_S_MAX = 20.0


class ControlProjectFiles:
    """Runs on the leader."""

    async def check_shipped(self, request: shipped.CheckShippedRequest, call: Call) -> shipped.CheckShippedReply:
        call = call.in_tenant(request.tenant)
        store = await call.current_store()
        # A request without an app is about the package of an upgrade. Only a copy that the caller has uploaded counts.
        scopes = app_scopes(store, call.tenant, request.app) if request.app else importer_of(call.access).scopes
        volumes = {
            volume.meta.name: volume for volume in store.table(objects.Volume).by("app", (call.tenant, request.app))
        }
        reply = shipped.CheckShippedReply(
            missing=[digest for digest in request.digests if image_of_digest(store, scopes, digest) is None],
            volumes=[shipped.AppVolume(name=name, seeded=volumes[name].seeded) for name in sorted(volumes)],
        )
        for update in request.updates:
            volume = volumes.get(update.volume)
            if volume is None or not volume.node_id:
                continue  # nothing is in it yet
            differences = await self._compare(call, volume, update.tree)
            if differences.kept_count or differences.problem:
                differences.volume = update.volume
                reply.differences.append(differences)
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
            return shipped.VolumeDifferences(problem=error.details() or error.code().name)
        return differences
