"""Keeps a copy of a voter, such as a cloned disk, out of its cluster.

The leader refuses a copy of a worker (daemon/leader/copies.py). A copy of a voter would vote, and a copy of the only
voter would lead. So a voter that starts at a new address first checks whether a machine with its key still answers at
the old address.
"""

from __future__ import annotations

import contextlib
from pathlib import Path

import grpc
import trio

from daemon.node.config.sections import Config
from daemon.node.host.saved_view import SavedView
from daemon.node.host.view import HostView
from daemon.node.identity.identity import Identity
from daemon.node.rpc.peers import Peers
from proto.host_pb2 import ReadRaftRequest
from proto.process import durable
from proto.process.grpc_trio import call
from proto.process.sockets import Sockets

ANSWER_S_MAX = 2.0
MARKER_FILE = "copy-of"  # holds the original's address, so that the copy also stays out while the original is off


async def voter_copy_problem(config: Config, identity: Identity, sockets: Sockets, peers: Peers) -> str:
    """Returns a message if this machine is a copy of a voter, or else "". Call it before the API port is open."""
    marker = config.identity_folder / MARKER_FILE
    address = await trio.to_thread.run_sync(_read, marker)
    if address is None:
        if not identity.membership.voter or sockets.is_own_address(identity.membership.address):
            return ""
        address = await trio.to_thread.run_sync(_last_address, config, identity)
        if sockets.is_own_address(address) or not await _has_key(peers, identity.node_id, address, config.api.port):
            return ""
        with contextlib.suppress(OSError):  # without the marker, the next start repeats the check
            await trio.to_thread.run_sync(durable.write, marker, address.encode(), 0o600)
    return (
        f"it is a copy of the voter {identity.membership.node_name}, which was running at {address}. To use it as a "
        "new host, run `fairway leave` on it. If it is to take the original's place, switch that off for good, delete "
        f"{marker} and restart fairwayd"
    )


def _read(marker: Path) -> str | None:
    try:
        return marker.read_text(errors="replace")
    except FileNotFoundError:
        return None


def _last_address(config: Config, identity: Identity) -> str:
    view = HostView()
    view.restore(*SavedView(config.host.state_folder).load())
    node = view.node(identity.node_id)
    return node.address if node is not None else identity.membership.address


async def _has_key(peers: Peers, node_id: str, address: str, port: int) -> bool:
    """Returns whether the machine at the address completes a call as this node, which TLS verifies."""
    try:
        async with peers.temporary_host(node_id, address, port) as stub:
            await call(stub.ReadRaft(ReadRaftRequest(), timeout=ANSWER_S_MAX))  # type: ignore[arg-type]
    except grpc.aio.AioRpcError:
        return False
    return True
