"""TCP routes share the HTTPS port with HTTP routes."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import socket
import ssl

import pytest

from net.proxy.process import ACCESS_LOG
from proto.objects_pb2 import Endpoint
from tests.net.world import wait_until
from tests.proxy.echo import Echo
from tests.proxy.lone import PROXY
from tests.proxy.servers import Lines, with_tls

pytestmark = pytest.mark.root
PLAIN, SECURE = 9001, 9002
THROUGH = {"hosts": "db.site.test", "tcp": "passthrough", "port": SECURE}
ENDED = {"hosts": "mq.site.test", "tcp": "terminate", "tls": "cluster", "port": PLAIN}


@pytest.fixture(scope="module", autouse=True)
def _servers(lone):
    with lone.backend(Lines, PLAIN), lone.backend(with_tls(lone, Lines, "*.site.test"), SECURE):
        yield


def greeting(lone, name, source=PROXY):
    """The address of the task that took the connection; empty where none did."""
    with contextlib.suppress(ssl.SSLEOFError, ConnectionError), lone.connect(name, source) as connection:
        return connection.recv(100).decode().strip()
    return ""


def repeats(connection) -> bool:
    connection.sendall(b"hello\n")
    return connection.recv(100) == b"hello\n"


def test_the_server_name_selects_passthrough_termination_or_http(lone):
    routes = [THROUGH | {"hosts": "*.site.test"}, ENDED | {"tcp": {"tls": "terminate", "alpn": "mqtt"}}]
    lone.serve(*routes, {"hosts": "www.site.test", "tls": "cluster"})
    assert lone.get("https://www.site.test/").status == 200
    for name, alpn in (("any.site.test", "lines"), ("ANY.site.test", "lines"), ("mq.site.test", "mqtt")):
        with lone.connect(name, alpn=alpn) as connection:
            assert (connection.selected_alpn_protocol(), connection.recv(100)) == (
                alpn,
                f"{lone.address('web')}\n".encode(),
            )
            assert repeats(connection)
    assert not greeting(lone, "other.test")


def test_a_client_that_has_sent_all_still_gets_the_answer(lone):
    lone.serve(THROUGH)
    with lone.connect("db.site.test") as connection:
        connection.recv(100)
        socket.socket.shutdown(connection, socket.SHUT_WR)
        assert connection.recv(100) == b"bye\n"


def test_a_connection_of_a_wildcard_is_not_reused_for_the_name_of_a_tcp_route(lone):
    lone.serve({"hosts": "*.site.test", "tls": "cluster"}, THROUGH, ENDED, {"hosts": "db.site.test"})
    for name in ("db.site.test", "mq.site.test"):
        assert lone.get(f"https://{name}/", over=lone.connect("www.site.test")).status == 421
        assert greeting(lone, name)
    assert lone.get("http://db.site.test/.well-known/acme-challenge/own")["path"].endswith("/own")
    assert lone.get("http://mq.site.test/a").headers["location"] == "https://mq.site.test/a"


def test_a_wildcard_takes_no_name_of_somebody_else_or_that_waits_for_its_certificate(lone):
    routes = [THROUGH | {"hosts": "*.site.test"}, ENDED, {"hosts": "new.site.test", "tls": "cluster"}]
    desired = lone.desired({"web": {"port": 8000, "routes": routes}})
    lone.apply(dataclasses.replace(desired, certificates={}, domains={"shop.site.test": ("shop", "")}))
    assert greeting(lone, "any.site.test")
    assert not any(greeting(lone, f"{name}.site.test") for name in ("shop", "a.shop", "new", "mq"))


def test_other_addresses_hear_nothing_and_do_not_fall_to_a_wildcard(lone):
    only = {"allow_from": ["192.0.2.0/24", "192.0.2.7", "192.0.2.7/32", "2001:db8::/32"]}
    lone.serve(THROUGH | only, ENDED | only, THROUGH | {"hosts": "*.site.test"})
    for name in ("db.site.test", "mq.site.test"):
        assert greeting(lone, name, "192.0.2.9")
        assert not greeting(lone, name, "198.51.100.9")


@pytest.mark.release  # it restarts Envoy
def test_the_address_of_a_client_behind_a_balancer_is_checked_and_passed_on(lone):
    seen, trust = [], ssl.create_default_context(cafile=lone.ca)
    told = {"port": 9003, "tcp": {"tls": "passthrough", "proxy_protocol": "v1"}, "allow_from": "192.0.2.0/24"}

    def ask(client):
        connection = lone.dial(PROXY, 443)
        connection.sendall(f"PROXY TCP4 {client} 203.0.113.1 4000 443\r\n".encode())
        return lone.get("https://db.site.test/", over=trust.wrap_socket(connection, server_hostname="db.site.test"))

    with lone.backend(with_tls(lone, Echo, "db.site.test", seen, proxied=True), 9003):
        lone.serve(THROUGH | told, settings={"proxy_protocol": True})
        assert ask("192.0.2.7").status == 200
        with pytest.raises((ssl.SSLEOFError, ConnectionError)):
            ask("198.51.100.7")
    assert seen == ["PROXY TCP4 192.0.2.7 203.0.113.1 4000 443\r\n", "db.site.test"]


def test_backends_share_connections_and_may_speak_tls_again(lone):
    again = {"service": "new", "port": SECURE, "backend_tls": {"ca": "ca", "server_name": "a.site.test"}}
    route = {"hosts": "mq.site.test", "tcp": "terminate", "tls": "cluster", "backends": ["old", again]}
    lone.deploy({"old": {"port": PLAIN, "routes": [route]}, "new": {"port": 1}}, configs={"ca": lone.ca.read_text()})
    seen = set()
    wait_until(lambda: seen.add(greeting(lone, "mq.site.test")) or len(seen) == 2, "both get connections")
    assert seen == {lone.address("old"), lone.address("new")}


def test_changes_of_tasks_and_of_other_routes_drain_no_connection(lone):
    routes = [THROUGH | {"access_log": True}, ENDED]
    lone.serve(*routes)
    with lone.connect("db.site.test") as through, lone.connect("mq.site.test") as ended:
        assert through.recv(100) and ended.recv(100)
        before = tcp_chains(lone)
        web = {"port": 8001, "balance": "maglev", "routes": [{"hosts": "www.site.test", "tls": "cluster"}, *routes]}
        moved = {"web": [Endpoint(address=lone.address("next"), ready=True)]}
        lone.deploy({"web": web}, endpoints=moved)
        wait_until(lambda: greeting(lone, "db.site.test") == lone.address("next"), "the new task is used")
        assert repeats(through) and repeats(ended)
        assert tcp_chains(lone) == before  # Envoy would close the connections of another ten minutes later


def tcp_chains(lone):
    dump = lone.proxy.envoy.ask("/config_dump?resource=dynamic_listeners")["configs"]
    chains = next(each for each in dump if each["name"] == "https")["active_state"]["listener"]["filter_chains"]
    found = [each for each in chains if "tcp_proxy" in json.dumps(each)]
    assert [each["filters"][0]["typed_config"]["idle_timeout"] for each in found] == ["0s", "0s"]
    return found


@pytest.mark.release
def test_an_idle_connection_is_closed_on_request_and_logged(lone):
    lone.serve(THROUGH | {"name": "idle", "idle_timeout": "200ms", "access_log": True})
    with lone.connect("db.site.test", "192.0.2.7") as connection:
        assert connection.recv(100) and not connection.recv(100)
    wait_until(lambda: "site/web/idle" in lone.log(ACCESS_LOG), "it is logged")
    line = next(json.loads(each) for each in lone.log(ACCESS_LOG).splitlines() if "site/web/idle" in each)
    assert (line["client"], line["host"], line["task"]) == ("192.0.2.7", "db.site.test", lone.address("web"))


def client_hello(protocols) -> bytes:
    context, sent = ssl.create_default_context(), ssl.MemoryBIO()
    context.set_alpn_protocols(protocols)
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="db.site.test").do_handshake()
    return sent.read()


def in_records(hello: bytes, size: int) -> list[bytes]:
    pieces = [hello[at : at + size] for at in range(5, len(hello), size)]
    return [hello[:3] + len(each).to_bytes(2) + each for each in pieces]


@pytest.mark.parametrize("protocols", [["acme-tls/1"], [f"{number:0200}" for number in range(60)]], ids=["acme", "12k"])
def test_a_hello_passes_through_as_it_was_sent_also_in_pieces(lone, protocols):
    lone.serve(THROUGH | {"port": PLAIN}, {"tls": "cluster"})
    records = in_records(client_hello(protocols), 100)
    with lone.dial(PROXY, 443) as connection, connection.makefile("rb") as stream:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for record in records:
            connection.sendall(record)
        assert stream.readline()
        connection.shutdown(socket.SHUT_WR)
        assert stream.read() == b"".join(records) + b"bye\n"


def test_the_proxy_selects_no_protocol_that_the_route_does_not_name(lone):
    lone.serve(ENDED, {"tls": "cluster"})
    for offered in ("h2", "postgresql"):
        with lone.connect("mq.site.test", alpn=offered) as connection:
            assert connection.recv(100) and connection.selected_alpn_protocol() is None


def test_a_nearer_wildcard_with_https_keeps_its_names(lone):
    desired = lone.desired(
        {
            "db": {"routes": [THROUGH | {"hosts": "*.test"}]},
            "web": {"port": 8000, "routes": [{"hosts": "*.site.test", "tls": "cluster"}, "www.site.test"]},
        }
    )
    desired.services[0].app = "other"
    lone.apply(desired)
    assert lone.get("https://www.site.test/").status == 200
