"""Forms a cluster from the hosts of a test lab, through the API that `fairway init` and `fairway join` use.

Hosts may be spread over simulated sites. At a site of the kind HOME they are behind a home router, so other sites
cannot connect to them.
"""

from __future__ import annotations

import ipaddress
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import grpc

from lab.layout import UNDERLAY_CIDR, LabError
from lab.sites import HOME, PUBLIC
from proto import control_pb2, control_pb2_grpc, objects_pb2

VOTER_COUNT_MAX = 5
CALL_TIMEOUT_SECONDS = 30.0
DAEMON_TIMEOUT_SECONDS = 60.0
READY_TIMEOUT_SECONDS = 60.0
_POLL_SECONDS = 0.1


@dataclass(frozen=True)
class FormedCluster:
    """Holds the result of `fairway init`, including the only copy of the first operator's key."""

    cluster_id: str
    api_address: str
    operator_certificate_pem: bytes
    operator_private_key_pem: bytes
    ca_certificate_pem: bytes


@dataclass(frozen=True)
class JoiningHost:
    """Describes a host that is to join the cluster."""

    host: str
    socket: Path
    address: str
    zone: str = ""  # its site, in a lab that has sites
    kind: str = PUBLIC  # the kind of its site
    public_address: str = ""  # the address that other sites see

    @property
    def inbound(self) -> str:
        """Returns the address at which other sites reach the host, or "" if they cannot."""
        return "" if self.kind == HOME else self.public_address


def form(
    cluster: str, members: Sequence[JoiningHost], check: Callable[[], None], progress: Callable[[str], None]
) -> FormedCluster:
    """Initialises the cluster on one host, joins the others and waits until all are ready.

    `check` raises LabError if a host has died. `progress` receives a message after each step.
    """
    first, *others = sorted(members, key=lambda member: member.kind == HOME)
    one_site = all(member.zone == first.zone for member in others)
    if not one_site and first.kind == HOME:
        raise LabError("sites behind home routers cannot reach each other: add a site of kind public or nat")
    lan = str(ipaddress.ip_interface(f"{first.address}/24").network) if first.zone else UNDERLAY_CIDR
    network = objects_pb2.NetworkSettings(trusted_cidrs=[lan] if one_site else [])
    for member in members:
        wait_for_daemon(member.socket, member.host, check)
    progress("fairwayd answers on every host")
    formed, voter_token, worker_token = initialise(
        first.socket, cluster, first.host, first.address, network, first.zone, "" if one_site else first.inbound
    )
    progress(f"{first.host} made the cluster")
    for position, member in enumerate(others, start=2):
        voter = position <= VOTER_COUNT_MAX and (one_site or member.kind != HOME)
        token = voter_token if voter else worker_token
        voter_address = first.address if member.zone == first.zone else first.public_address
        join(
            member.socket,
            member.host,
            member.address,
            voter_address,
            token,
            member.zone,
            "" if one_site else member.inbound,
        )
        progress(f"{member.host} joined{'' if voter else ' as a worker'}")
    wait_until_ready(first.socket, len(members))
    progress(f"all {len(members)} hosts are ready" if others else "it is ready")
    return formed


def wait_for_daemon(socket: Path, host: str, check: Callable[[], None]) -> control_pb2.LocalStatusReply:
    """Waits until the host's fairwayd responds. `check` may raise to abort the wait."""
    deadline = time.monotonic() + DAEMON_TIMEOUT_SECONDS
    last_error = "its socket does not exist"
    while time.monotonic() < deadline:
        check()
        if socket.exists():
            try:
                with grpc.insecure_channel(f"unix:{socket}") as channel:
                    return control_pb2_grpc.LocalStub(channel).Status(control_pb2.LocalStatusRequest(), timeout=2.0)
            except grpc.RpcError as error:
                last_error = _error_text(error)
        time.sleep(_POLL_SECONDS)
    raise LabError(f"fairwayd on {host} did not answer within {DAEMON_TIMEOUT_SECONDS:.0f} s: {last_error}")


def initialise(
    socket: Path,
    cluster: str,
    host: str,
    address: str,
    network: objects_pb2.NetworkSettings | None = None,
    zone: str = "",
    public_address: str = "",
) -> tuple[FormedCluster, str, str]:
    """Initialises a cluster, and returns it with the voter and worker tokens.

    Without `network`, the subnet that connects the lab's hosts is marked as trusted.
    """
    request = control_pb2.InitialiseRequest(
        cluster_name=cluster,
        node_name=host,
        address=address,
        network=network or objects_pb2.NetworkSettings(trusted_cidrs=[UNDERLAY_CIDR]),
        labels=_labels(zone),
        public_address=public_address,
    )
    with grpc.insecure_channel(f"unix:{socket}") as channel:
        try:
            reply = control_pb2_grpc.LocalStub(channel).Initialise(request, timeout=CALL_TIMEOUT_SECONDS)
        except grpc.RpcError as error:
            raise LabError(f"the cluster could not be made on {host}: {_error_text(error)}") from error
    formed = FormedCluster(
        reply.cluster_id,
        reply.address,
        reply.operator_certificate_pem,
        reply.operator_private_key_pem,
        reply.ca_certificate_pem,
    )
    return formed, reply.voter_token, reply.worker_token


def join(
    socket: Path, host: str, address: str, first_address: str, token: str, zone: str = "", public_address: str = ""
) -> None:
    """Joins a host to the cluster, retrying while it is unavailable, as without a quorum."""
    request = control_pb2.JoinClusterRequest(
        address=first_address,
        token=token,
        node_name=host,
        advertise_address=address,
        labels=_labels(zone),
        public_address=public_address,
    )
    deadline = time.monotonic() + CALL_TIMEOUT_SECONDS
    with grpc.insecure_channel(f"unix:{socket}") as channel:
        while True:
            try:
                control_pb2_grpc.LocalStub(channel).Join(request, timeout=CALL_TIMEOUT_SECONDS)
                return
            except grpc.RpcError as error:
                if _code(error) != grpc.StatusCode.UNAVAILABLE or time.monotonic() > deadline:
                    raise LabError(f"{host} could not join: {_error_text(error)}") from error
            time.sleep(_POLL_SECONDS)


def wait_until_ready(socket: Path, host_count: int, timeout_seconds: float = READY_TIMEOUT_SECONDS) -> None:
    """Waits until `host_count` nodes are ready. Raises LabError with their last states on timeout."""
    deadline = time.monotonic() + timeout_seconds
    last_status = "nothing was heard"
    with grpc.insecure_channel(f"unix:{socket}") as channel:
        while time.monotonic() < deadline:
            try:
                reply = control_pb2_grpc.ControlStub(channel).ListNodes(control_pb2.ListNodesRequest(), timeout=2.0)
            except grpc.RpcError as error:
                last_status = _error_text(error)
            else:
                nodes = [view.node for view in reply.nodes]
                if sum(node.state == objects_pb2.NODE_STATE_READY for node in nodes) >= host_count:
                    return
                last_status = ", ".join(
                    f"{node.meta.name}: {objects_pb2.NodeState.Name(node.state)} {node.state_message}".strip()
                    for node in nodes
                )
            time.sleep(_POLL_SECONDS)
    raise LabError(f"{host_count} hosts were not ready within {timeout_seconds:.0f} s; the cluster says: {last_status}")


def _labels(zone: str) -> dict[str, str]:
    return {"zone": zone} if zone else {}


def _error_text(error: grpc.RpcError) -> str:
    # The error is also a grpc.Call, which the type stubs do not express.
    details = getattr(error, "details", None)
    return (details() if callable(details) else "") or str(error)


def _code(error: grpc.RpcError) -> object:
    code = getattr(error, "code", None)
    return code() if callable(code) else None
