"""Whether a cluster has got over restarts and elections. What it has stored of a host may be older than those, so each
voter is asked itself; by gRPC, for this is asked before every test."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import grpc

from lab.cluster import Lab
from lab.layout import LabError
from proto import control_pb2 as control
from proto.control_pb2_grpc import ControlStub, LocalStub
from proto.objects_pb2 import NODE_STATE_READY

CALL_SECONDS_MAX = 20.0


def is_steady(lab: Lab) -> bool:
    """To be waited for: LabError says what is missing."""
    with channel_to(lab, "host-1") as channel:
        voters = _voters(channel)
        return len({_leader_of(lab, host) for host in voters}) == 1 and _voters(channel) == voters


def _voters(channel: grpc.Channel) -> set[str]:
    """LabError where any host is not ready."""
    views = ControlStub(channel).ListNodes(control.ListNodesRequest(), timeout=CALL_SECONDS_MAX).nodes
    if missing := [view.node.meta.name for view in views if view.node.state != NODE_STATE_READY]:
        raise LabError(f"not ready: {missing}")
    return {view.node.meta.name for view in views if view.node.voter}


def _leader_of(lab: Lab, host: str) -> str:
    """LabError where a part of this voter does not work, or it does not reach all others."""
    with channel_to(lab, host) as channel:
        own = LocalStub(channel).Status(control.LocalStatusRequest(), timeout=CALL_SECONDS_MAX)
        raft = ControlStub(channel).RaftStatus(control.RaftStatusRequest(), timeout=CALL_SECONDS_MAX)
    if not own.quorum or own.not_working or raft.voters_up != raft.voter_count:
        raise LabError(f"{host} says {own} and {raft}")
    return own.leader_id


@contextlib.contextmanager
def channel_to(lab: Lab, host: str) -> Iterator[grpc.Channel]:
    options = [("grpc.default_authority", "localhost"), ("grpc.use_local_subchannel_pool", 1)]
    try:
        with grpc.insecure_channel(f"unix:{lab.socket(host)}", options) as channel:
            yield channel
    except grpc.RpcError as error:
        raise LabError(f"{host}: {error}") from error
