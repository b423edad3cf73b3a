"""The proxies of two hosts call each other while one after the other is upgraded from 0.5.0."""

from __future__ import annotations

import contextlib
import dataclasses
import pickle
import sys

import pytest

from net.proxy.plan import plan
from net.proxy.process import Envoy
from net.proxy.proxy import Proxy
from tests.proxy.echo import Echo, read_fields
from tests.proxy.lone import lone_proxy
from tests.proxy.servers import METHOD, grpc_server
from tests.proxy.wire import Answer, request
from tests.system.releases import COMMITS, source_tree

pytestmark = [pytest.mark.root, pytest.mark.release]

PORT, GRPC_PORT = 8001, 8002
TUNNELS = {"one": "127.3.0.1", "two": "127.3.0.2"}  # of the hosts; each has a service of its name
RUN_RELEASE = """
import pickle, sys
from net.proxy import plan, proxy
assert plan.__file__.startswith(sys.argv[1])
desired, settings = pickle.load(sys.stdin.buffer)
proxy.Proxy(settings).apply(plan.plan(desired, settings))
"""


class Talker(Echo):
    def answer(self, method, path, version):
        if path != "/open/socket":
            return super().answer(method, path, version)
        read_fields(self.rfile)
        self.wfile.write(b"HTTP/1.1 101 OK\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n")
        for line in self.rfile:
            self.wfile.write(line)
        return False


def member(name, caller):
    limit = {"requests": 1, "per": "1h", "by": "header:X-Key", "scope": "cluster"}
    mesh = {"timeout": "15s", "allow": [{"from": caller, "paths": "/open"}]}
    routes = [f"{name}.test", {"hosts": f"limited.{name}.test", "rate_limit": limit}]
    return {"port": PORT, "mesh": mesh, "routes": routes}


def check(lone, here, there, key):
    """From the task and the ingress of one host to the tasks of the other. Returns what a limit for both hosts
    answers, and how an unusual path arrives."""

    def call(path, method="GET", headers=None, body=None):
        return lone.get(path, method, headers, body, over=lone.call(here, there, PORT))

    def ingress(host, name, headers=None):
        return lone.get(f"http://{name}.test/", headers=headers, over=lone.dial(TUNNELS[host], 80))

    seen = call("/open/a?b", "POST", {"X-Envoy-Expected-Rq-Timeout-Ms": 9000}, bytes(1_000_000))
    assert (seen["path"], seen["body_bytes"]) == ("/open/a?b", 1_000_000)
    assert seen["headers"]["x-forwarded-client-cert"].endswith(f"/site/{here}")
    assert int(seen["headers"]["x-envoy-expected-rq-timeout-ms"]) <= 9000 and "x-fairway" not in str(seen["headers"])
    assert [call(each).status for each in ("/other", "/open/../other", "/open/..%2Fother")] == [403] * 3
    seen = ingress(here, there)["headers"]
    assert (seen["x-forwarded-proto"], seen["x-forwarded-for"]) == ("http", "127.0.0.1")
    assert seen["x-forwarded-client-cert"].endswith("/ingress") and "x-fairway" not in str(seen)
    counted = [ingress(each, f"limited.{there}", {"X-Key": key}).status for each in (here, there, here)]
    return counted, call("/open//a")["path"]


def check_grpc(lone, caller):
    source = ["--interface", lone.address(caller), "--noproxy", "*", "--http2-prior-knowledge"]
    sent = ["-H", "content-type: application/grpc", "-H", "te: trailers", "--data-binary", "@-"]
    said = lone.run("curl", "-sSi", *source, *sent, f"{lone.vip('web')}:{GRPC_PORT}{METHOD}", input="\0\0\0\0\2hi")
    assert "\2hi" in said and "grpc-status: 0" in said


@pytest.mark.parametrize("order", [("one", "two"), ("two", "one")])
def test_calls_routes_and_limits_hold_at_every_step(tmp_path_factory, order):
    release = source_tree(COMMITS["0.5.0"], tmp_path_factory.getbasetemp())
    with contextlib.ExitStack() as stack:
        lone = stack.enter_context(lone_proxy())
        rpc = {"port": GRPC_PORT, "protocol": "grpc", "mesh": True}
        whole = lone.desired({"one": member("one", "two"), "two": member("two", "one"), "web": rpc})
        hosts = {}
        for name, local in {"one": ["one"], "two": ["two", "web"]}.items():
            folder = lone.settings.folder.with_name(name)
            folder.mkdir(mode=0o755)
            settings = dataclasses.replace(
                lone.settings,
                threads=1,
                folder=folder,
                log_folder=folder.with_suffix(".logs"),
                addresses=(TUNNELS[name],),
            )
            members = {each: whole.members[each] for each in local}
            hosts[name] = dataclasses.replace(whole, tunnel_address=TUNNELS[name], members=members), settings
            stack.callback(lambda settings=settings: Envoy(settings).stop())
        lone.redirect(*(desired for desired, _ in hosts.values()))
        stack.enter_context(lone.backend(Talker, PORT))
        stack.enter_context(grpc_server(lone, GRPC_PORT))
        for host in hosts.values():
            command = [sys.executable, "-c", RUN_RELEASE, str(release)]
            lone.run(*command, input=pickle.dumps(host), text=False, cwd=release)
        sockets = []
        for step, upgraded in enumerate([None, *order]):
            if upgraded:
                desired, settings = hosts[upgraded]
                lone.inside(lambda d=desired, s=settings: Proxy(s).apply(plan(d, s)))
            check_grpc(lone, "one")
            for here, there in (("one", "two"), ("two", "one")):
                check(lone, here, there, f"{here}-{step}-first")  # over connections to the process that drains
                path = "/open//a" if step == len(order) else "/open/a"
                assert check(lone, here, there, f"{here}-{step}") == ([200, 429, 429], path)
                connection = stack.enter_context(lone.call(here, there, PORT))
                stream = stack.enter_context(connection.makefile("rb"))
                connection.sendall(request("GET /open/socket", "Connection: Upgrade", "Upgrade: websocket"))
                assert Answer(stream).status == 101
                sockets.append((connection, stream))
            for connection, stream in sockets:
                connection.sendall(b"still here\n")
                assert stream.readline() == b"still here\n"
