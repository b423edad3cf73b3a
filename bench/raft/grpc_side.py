"""Measures write throughput through the gRPC API of three hosts, by creating configs and deploying large apps.

A deploy is one call and one transaction. It writes the app and its services, each with a 200-byte value in its
environment. The services have no replicas, so only the cluster's state changes.
A "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Any

import grpc

from bench.fairway_side import IMAGE, FairwaySide
from bench.raft.load import VALUE_BYTES, Load, Measurement
from lab.images import base_root
from lab.layout import LabError
from proto import control_pb2 as control
from proto import control_pb2_grpc as control_grpc
from proto import files_pb2 as files
from proto import objects_pb2 as objects

SERVICES = 50
CALL_SECONDS_MAX = 30.0


class GrpcSide:
    """Runs a lab, and calls its leader over the Unix socket. Leaving the `with` block removes it."""

    def __init__(self) -> None:
        self._side = FairwaySide(base_root(), 3)  # preloads the image, so that the leader queries no registry

    def __enter__(self) -> GrpcSide:
        self._lab = self._side.__enter__().lab
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._side.__exit__(kind, error, traceback)

    def write(self, clients: int, seconds: float) -> Load:
        """Lets each client deploy its app repeatedly, and counts the objects written."""
        return asyncio.run(self._write(clients, seconds, SERVICES))

    def write_singly(self, clients: int, seconds: float) -> Load:
        """Creates one config per call. No service uses it, so nothing is planned and no host is notified."""
        return asyncio.run(self._write(clients, seconds, 0))

    async def _write(self, clients: int, seconds: float, services: int) -> Load:
        measurement = Measurement(seconds, operations_each=services + 1)
        async with grpc.aio.insecure_channel(f"unix:{self._leader_socket()}") as channel:
            stub: Any = control_grpc.ControlStub(channel)
            send = _deploy(stub, services) if services else await _create_config(stub)

            async def client(number: int) -> None:
                count = 0
                while measurement.goes_on():
                    started_s = asyncio.get_running_loop().time()
                    await send(number, count)
                    count += 1
                    measurement.took(asyncio.get_running_loop().time() - started_s)

            await asyncio.gather(*(client(number) for number in range(clients)))
        return Load(**measurement.result())

    def _leader_socket(self) -> str:
        with grpc.insecure_channel(f"unix:{self._lab.socket('host-1')}") as channel:
            reply = control_grpc.ControlStub(channel).GetCluster(control.GetClusterRequest(), timeout=CALL_SECONDS_MAX)
        names = {node.meta.id: node.meta.name for node in reply.nodes}
        if reply.leader_id not in names:
            raise LabError("no host of the lab leads")
        return str(self._lab.socket(names[reply.leader_id]))


def _deploy(stub: Any, services: int) -> Callable[[int, int], Awaitable[Any]]:
    padding = "x" * (VALUE_BYTES - 16)

    async def send(number: int, count: int) -> None:
        app = control.AppSpec(name=f"bench-{number}", tenant="default")
        for position in range(services):
            spec = objects.ServiceSpec(replicas=0)
            spec.container.image = IMAGE
            spec.container.environment["VALUE"] = f"{count:08}{position:08}{padding}"
            app.services[f"s{position}"].CopyFrom(spec)
        await stub.DeployApp(control.DeployAppRequest(app=app), timeout=CALL_SECONDS_MAX)

    return send


async def _create_config(stub: Any) -> Callable[[int, int], Awaitable[Any]]:
    tenant = f"bench-{secrets.token_hex(4)}"  # each run needs a new tenant, since configs are limited per tenant
    await stub.SetQuota(control.SetQuotaRequest(tenant=tenant, quota=objects.Quota(tasks=1)), timeout=CALL_SECONDS_MAX)

    async def send(number: int, count: int) -> None:
        name = f"{tenant}/config-{number}-{count}"
        content = bytes(VALUE_BYTES)
        request = files.CreateFileRequest(kind=files.FILE_KIND_CONFIG, name=name, content=content)
        await stub.CreateFile(request, timeout=CALL_SECONDS_MAX)

    return send
