"""The ways from the client to the server."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator

from tests.proxy.differential.cases import GUARDED, HTTP2, MEMBER, PLAIN, SECURE, Case
from tests.proxy.differential.ends import Server
from tests.proxy.lone import Lone

DIRECT, ROUTE, MESH, TRANSPARENT = "direct", "route", "mesh", "transparent"
PORT, CLIENT = 8001, "203.0.113.7"


@contextlib.contextmanager
def deployed(lone: Lone) -> Iterator[None]:
    services = {"caller": {"mesh": True}, TRANSPARENT: {"port": PORT, "mesh": {"transparent": True}}}
    for digit, protocol in (("1", "http"), ("2", "h2c")):
        for kind, routes in {
            PLAIN: [{}],
            GUARDED: [{}, {"path": "/admin", "allow_from": "192.0.2.0/24"}],
            SECURE: [{"tls": "cluster"}],
            MEMBER: [{}],
        }.items():
            named = [{"hosts": f"{kind}{digit}.test", **each} for each in routes]
            services[kind + digit] = {"port": PORT, "protocol": protocol, "routes": named}
        services[MEMBER + digit]["mesh"] = True
    services[f"{PLAIN}1"]["routes"].append({"path": "/"})
    lone.deploy(services)
    with lone.backend(Server, PORT):
        yield


def connect(lone: Lone, way: str, case: Case) -> socket.socket:
    if way == DIRECT:
        return lone.dial(lone.address(f"{PLAIN}1"), PORT)
    if way == ROUTE:
        alpn = "h2" if case.request.version == HTTP2 else "http/1.1"
        return lone.connect(f"{case.service}.test" if case.route == SECURE else "", CLIENT, alpn)
    return lone.call("caller", way if way == TRANSPARENT else f"{MEMBER}{1 + case.to_http2}", PORT)
