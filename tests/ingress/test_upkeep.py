"""The proxy's own life: it outlives daemons, is restarted and replaced, and ends with the last route."""

from __future__ import annotations

import contextlib

import pytest

from tests.ingress.edge import HOSTS, SECONDS_MAX
from tests.ingress.updates import update_under_load

pytestmark = pytest.mark.lab


@contextlib.contextmanager
def without_daemons(edge):
    """A daemon whose settings are wrong ends at once."""
    paths = {host: edge.lab.paths.host_state(host) / "etc/fairwayd.toml" for host in HOSTS}
    before = {host: path.read_text() for host, path in paths.items()}
    try:
        for host, path in paths.items():
            path.write_text("[")
            edge.lab.restart_daemon(host)
        yield
    finally:
        for host, path in paths.items():
            path.write_text(before[host])
        edge.cluster.make_whole()


def test_requests_need_no_daemon(edge):
    edge.serve({"tls": "cluster"}, mesh=True)
    edge.wait_for_tls()
    written = ["stat", "-c", "%i %y", *(f"/run/fairway-proxy/{name}.json" for name in ("listeners", "mesh-in"))]
    before = [edge.proxies(host) for host in HOSTS], edge.lab.run_in("host-1", written).stdout
    with edge.websocket() as socket:
        edge.cluster.fairway("fault", "create", "short", "--service=site/web", "--for=8s", "--abort=418")
        edge.until(lambda: edge.get("https://site.test/").status == 418, "the fault has begun")
        with without_daemons(edge):
            edge.until(lambda: edge.get("https://site.test/").status == 200, "the fault has ended by itself")
            for host in HOSTS:
                assert edge.get("https://site.test/", via=host)["name"] == "web"
        edge.settle()
        socket.send("still here")
        assert socket.recv(SECONDS_MAX) == "still here"
    assert ([edge.proxies(host) for host in HOSTS], edge.lab.run_in("host-1", written).stdout) == before
    edge.until(lambda: not edge.cluster.json("fault", "ls"), "the fault is forgotten")


def test_the_proxy_runs_without_root_and_is_restarted(edge):
    edge.serve({})
    before = edge.proxies("host-2")
    status = edge.lab.run_in("host-2", ["cat", f"/proc/{before[-1]}/status"]).stdout
    assert all(each in status for each in ("Uid:\t1900019711", "CapBnd:\t0000000000000400", "PPid:\t1\n"))
    edge.lab.run_in("host-2", ["kill", "-9", *before])
    edge.until(lambda: edge.proxies("host-2") != before and edge.get("/", via="host-2").status == 200, "it is back")


def test_an_update_of_the_service_or_of_envoy_fails_no_request(edge):
    update_under_load(edge, rate=20)


@pytest.mark.release
def test_a_balancer_in_front_tells_the_client_by_the_proxy_protocol(edge):
    edge.serve({})
    host = next(each for each in HOSTS if each != edge.cluster.leader())

    def told():
        with edge.connect(host) as connection, connection.makefile("rb") as answer:
            connection.sendall(b"PROXY TCP4 192.0.2.7 192.0.2.1 5 80\r\nGET / HTTP/1.0\r\nHost: site.test\r\n\r\n")
            return b'"x-forwarded-for": "192.0.2.7"' in answer.read()

    assert not told()
    with edge.settings(host, "[proxy]\nproxy_protocol = true"):
        edge.until(told, "the task sees the client")


def test_no_proxy_runs_where_none_is_needed(edge):
    edge.serve({})
    edge.cluster.fairway("node", "label", "host-3", "ingress=false")
    edge.until(lambda: not edge.proxies("host-3"), "the host that is left out has none")
    assert edge.get("/").status == 200
    for app in edge.cluster.json("ls"):
        edge.cluster.let_go(app["app"]["meta"]["name"])
    gone = ["test", "!", "-e", "/run/fairway-proxy"]
    edge.until(lambda: all(not edge.proxies(host) and edge.lab.run_in(host, gone) for host in HOSTS), "all have ended")
    edge.cluster.fairway("node", "label", "host-3", "ingress-")
    edge.cluster.settle()
