"""Runs a host's two gRPC servers: the Unix socket for local root, and the API port for everybody else.

Both serve health and reflection. The port accepts only connections with a certificate of the cluster.
proto/rules/callers.py defines who may call what.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import grpc
import trio
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from daemon.node.errors import Kind, Refused
from daemon.node.rpc.access import Gate
from daemon.node.rpc.peers import MESSAGE_BYTES_MAX
from proto.process.grpc_trio import call
from proto.rules.addresses import host_port_text

STREAMS_MAX = 4_096  # calls under way at once
STOP_GRACE_S = 0.5
OPTIONS: list[tuple[str, int]] = [
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_concurrent_streams", STREAMS_MAX),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.http2.min_ping_interval_without_data_ms", 2_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.so_reuseport", 0),
]


@contextlib.asynccontextmanager
async def unix_server(
    path: Path, gate: Gate, handlers: Sequence[grpc.GenericRpcHandler], names: Sequence[str]
) -> AsyncIterator[None]:
    """Serves on a Unix socket that only its owner can open. Raises Refused if it cannot be created."""
    await trio.to_thread.run_sync(_prepare_socket_path, path)
    server = await _server(gate, handlers, names)
    old_umask = os.umask(0o177)
    try:
        if server.add_insecure_port(f"unix:{path}") == 0:
            raise Refused(f"cannot listen on {path}", Kind.NOT_POSSIBLE)
        await call(server.start())
    except RuntimeError as error:
        raise Refused(f"cannot listen on {path}: {error}", Kind.NOT_POSSIBLE) from error
    finally:
        os.umask(old_umask)
    async with _stopping_on_exit(server):
        yield


def _prepare_socket_path(path: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.parent.chmod(0o700)
    path.unlink(missing_ok=True)  # left by a daemon that was killed


@contextlib.asynccontextmanager
async def port_server(
    address: str,
    port: int,
    credentials: grpc.ServerCredentials,
    gate: Gate,
    handlers: Sequence[grpc.GenericRpcHandler],
    names: Sequence[str],
) -> AsyncIterator[None]:
    """Serves on a TCP port by mutual TLS. Raises Refused if the port is taken."""
    server = await _server(gate, handlers, names)
    listen_address = host_port_text(address, port)
    try:
        if server.add_secure_port(listen_address, credentials) == 0:
            raise RuntimeError("the port is taken, or the address is not this host's")
        await call(server.start())
    except RuntimeError as error:
        raise Refused(
            f"cannot listen on {listen_address}: {error}; free the port or set another in [api] port",
            Kind.NOT_POSSIBLE,
        ) from error
    async with _stopping_on_exit(server):
        yield


async def _server(gate: Gate, handlers: Sequence[grpc.GenericRpcHandler], names: Sequence[str]) -> grpc.aio.Server:
    server = grpc.aio.server(interceptors=(gate,), options=OPTIONS)
    server.add_generic_rpc_handlers(tuple(handlers))
    servicer = health.aio.HealthServicer()
    for name in (*names, ""):
        await call(servicer.set(name, health_pb2.HealthCheckResponse.SERVING))
    health_service = health_pb2.DESCRIPTOR.services_by_name["Health"]
    health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
    reflection.enable_server_reflection([*names, health_service.full_name, reflection.SERVICE_NAME], server)
    return server


@contextlib.asynccontextmanager
async def _stopping_on_exit(server: grpc.aio.Server) -> AsyncIterator[None]:
    try:
        yield
    finally:
        with trio.CancelScope(shield=True):
            await call(server.stop(STOP_GRACE_S))
