"""Asks the metrics port of a simulated host, as Prometheus does."""

from __future__ import annotations

import gzip
import ssl
from pathlib import Path
from typing import Any, NamedTuple

import trio
from prometheus_client.parser import text_string_to_metric_families

from daemon.node.identity.tls import NO_CHECK_TIME
from proto.rules.scraping import METRICS_NAME
from tests.simulated.access.accounts import create_token
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.wires.sockets import SimulatedSockets


class Answer(NamedTuple):
    status: int
    head: str
    text: str

    def series(self, name: str) -> list[tuple[dict[str, str], float]]:
        assert self.status == 200, self.text
        found = (sample for family in text_string_to_metric_families(self.text) for sample in family.samples)
        return [(each.labels, each.value) for each in found if each.name == name]

    def values(self, name: str) -> list[float]:
        return [value for _, value in self.series(name)]


def exchange(cluster: Cluster, host: Host, request: bytes, certificate: Path | None = None) -> bytes:
    context = ssl.create_default_context(cadata=host.daemon.parts.identity.ca_pem.decode())
    context.verify_flags |= NO_CHECK_TIME  # OpenSSL does not know the simulated time
    if certificate is not None:
        context.load_cert_chain(certificate)

    async def ask() -> bytes:
        plain = await SimulatedSockets(host.wires.owner(None)).connect(host.address, 7446)
        async with trio.SSLStream(plain, context, server_hostname=METRICS_NAME, https_compatible=True) as stream:
            await stream.send_all(request)
            return b"".join([piece async for piece in stream])

    return cluster.simulation.call(ask)


def get(cluster: Cluster, host: Host, token: str = "", path: str = "/metrics", **options: Any) -> Answer:
    lines = [f"GET {path} HTTP/1.1", "Host: x", "Connection: close", "Accept-Encoding: gzip"]
    lines += [f"Authorization: Bearer {token}"] if token else []
    head, _, body = exchange(cluster, host, "\r\n".join([*lines, "", ""]).encode(), **options).partition(b"\r\n\r\n")
    text = (gzip.decompress(body) if b"content-encoding: gzip" in head else body).decode()
    return Answer(int(head.split()[1]), head.decode(), text)


def viewer(cluster: Cluster, name: str = "prometheus", *options: str) -> str:
    token = create_token(cluster, name, "--role", "viewer", *options)
    cluster.simulation.sleep(0.5)  # until the other voters have it
    return token
