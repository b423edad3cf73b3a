"""Queries a CSI driver for its capabilities and its view of this host.

A `Plugin` is the result: the driver's capabilities, and clients for its services.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from proto import csi_pb2 as csi
from proto.storage_pb2 import CsiPlugin
from storage.csi.calls import Service, read_secrets
from storage.errors import StorageFailure

_SERVICE = csi.PluginCapability.Service
_EXPANSION = csi.PluginCapability.VolumeExpansion
_CONTROLLER = csi.ControllerServiceCapability.RPC
_NODE = csi.NodeServiceCapability.RPC


@dataclass(frozen=True)
class Endpoint:
    socket: Path
    controller_socket: str = ""  # empty if `socket` also serves the controller
    secrets_file: str = ""

    @property
    def identities(self) -> list[Service]:
        """Returns the Identity services, with the node's first and the controller's last."""
        sockets = filter(None, (str(self.socket), self.controller_socket))
        return [Service("Identity", socket, self.secrets_file) for socket in sockets]


@dataclass(frozen=True)
class Plugin:
    description: CsiPlugin
    controller: Service
    node: Service
    attaches: bool  # it supports ControllerPublishVolume
    stages: bool  # it supports NodeStageVolume
    controller_grows: bool  # it supports ControllerExpandVolume
    node_grows: bool  # it supports NodeExpandVolume
    grows_offline: bool  # it can expand a volume only while that is not in use


async def probe(endpoint: Endpoint) -> None:
    """Raises StorageFailure unless the driver is ready."""
    await read_secrets(endpoint.secrets_file)
    for identity in endpoint.identities:
        reply = await identity.ask(csi.ProbeRequest(), csi.ProbeResponse)
        if reply.HasField("ready") and not reply.ready.value:
            raise StorageFailure(f"the CSI driver at {identity.socket} is not ready yet")


async def discover(endpoint: Endpoint) -> Plugin:
    """Queries the driver's name and capabilities. Raises StorageFailure if Fairway cannot use it."""
    identities = endpoint.identities
    node = Service("Node", identities[0].socket, endpoint.secrets_file)
    controller = Service("Controller", identities[-1].socket, endpoint.secrets_file)
    names = [(await service.ask(csi.GetPluginInfoRequest(), csi.GetPluginInfoResponse)).name for service in identities]
    if names[0] != names[-1]:
        raise StorageFailure(f"the CSI driver at {node.socket} is {names[0]}, but its controller is {names[-1]}")
    plugin_reply = await identities[-1].ask(csi.GetPluginCapabilitiesRequest(), csi.GetPluginCapabilitiesResponse)
    services = {capability.service.type for capability in plugin_reply.capabilities}
    expansion = {capability.volume_expansion.type for capability in plugin_reply.capabilities}
    controller_rpcs = set()
    if _SERVICE.CONTROLLER_SERVICE in services:
        reply = await controller.ask(csi.ControllerGetCapabilitiesRequest(), csi.ControllerGetCapabilitiesResponse)
        controller_rpcs = {capability.rpc.type for capability in reply.capabilities}
    if _CONTROLLER.CREATE_DELETE_VOLUME not in controller_rpcs:
        raise StorageFailure(f"the CSI driver at {controller.socket} cannot create volumes; check controller_socket")
    node_reply = await node.ask(csi.NodeGetCapabilitiesRequest(), csi.NodeGetCapabilitiesResponse)
    node_rpcs = {capability.rpc.type for capability in node_reply.capabilities}
    host = await node.ask(csi.NodeGetInfoRequest(), csi.NodeGetInfoResponse)
    if not names[0] or not host.node_id:
        raise StorageFailure(f"the CSI driver at {node.socket} does not tell its name, or that of this host")
    controller_grows = _CONTROLLER.EXPAND_VOLUME in controller_rpcs
    node_grows = _NODE.EXPAND_VOLUME in node_rpcs
    return Plugin(
        CsiPlugin(
            name=names[0],
            node_id=host.node_id,
            topology=host.accessible_topology.segments if _SERVICE.VOLUME_ACCESSIBILITY_CONSTRAINTS in services else {},
            grows=controller_grows or node_grows,
            snapshots=_CONTROLLER.CREATE_DELETE_SNAPSHOT in controller_rpcs,
            volumes_max=max(host.max_volumes_per_node, 0),
        ),
        controller,
        node,
        attaches=_CONTROLLER.PUBLISH_UNPUBLISH_VOLUME in controller_rpcs,
        stages=_NODE.STAGE_UNSTAGE_VOLUME in node_rpcs,
        controller_grows=controller_grows,
        node_grows=node_grows,
        grows_offline=_EXPANSION.OFFLINE in expansion and _EXPANSION.ONLINE not in expansion,
    )
