"""The hook rfc2136 against a real BIND on loopback."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import dns.message
import dns.query
import pytest
import trio

from daemon.network.addresses.hooks.main import run_verb
from daemon.network.addresses.hooks.provider import Failure
from daemon.network.addresses.hooks.runner import HookFailed, run_hook
from tests.name_server import KEY, SECRET, running_bind

pytestmark = pytest.mark.root


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        number = free.getsockname()[1]
    with running_bind(tmp_path_factory.mktemp("bind"), "127.0.0.1", number):
        yield number


def variables(port: int, **more: str) -> dict[str, str]:
    return {"RFC2136_SERVER": f"127.0.0.1:{port}", "RFC2136_KEY": KEY, "FAIRWAY_TTL": "30", **more}


def hook(port: int, *arguments: str, **more: str) -> list[str]:
    return run_verb(["rfc2136", *arguments], variables(port, **more))


def served(port: int, name: str, *kinds: str) -> list[str]:
    answers = (dns.query.tcp(dns.message.make_query(name, kind), "127.0.0.1", 5, port).answer for kind in kinds)
    return sorted(f"{found.ttl} {each}" for answer in answers for found in answer for each in found)


@pytest.mark.parametrize("name", ["app.example.test.", "example.test.", "a.b.c.example.test.", "*.apps.example.test."])
def test_a_name_has_exactly_the_addresses_that_were_set(port: int, name: str) -> None:
    asked = name.replace("*", "any")
    hook(port, "set", name, "192.0.2.1", "192.0.2.2", "2001:db8::1")
    assert served(port, asked, "A", "AAAA") == ["30 192.0.2.1", "30 192.0.2.2", "30 2001:db8::1"]
    hook(port, "set", name, "192.0.2.2", FAIRWAY_TTL="60")
    assert served(port, asked, "A", "AAAA") == ["60 192.0.2.2"]
    serial = served(port, "example.test.", "SOA")
    hook(port, "set", name, "192.0.2.2", FAIRWAY_TTL="60")
    assert served(port, "example.test.", "SOA") == serial
    assert served(port, "example.test.", "MX") == ["300 10 ns.example.test."]


def test_notes_are_replaced_and_read_by_the_program(port: int) -> None:
    name = "_fairway-eu.app.example.test."
    assert hook(port, "get-txt", name) == []
    hook(port, "set-txt", name, "beat=1", "192.0.2.1")
    hook(port, "set-txt", name, "beat=2", "2001:db8::1")
    printed = trio.run(run_hook, "rfc2136", ["get-txt", name], variables(port), 60)
    assert sorted(printed.split()) == ["2001:db8::1", "beat=2"]
    with pytest.raises(HookFailed, match="has another secret for this key"):
        trio.run(run_hook, "rfc2136", ["get-txt", name], variables(port, RFC2136_KEY="fairway:AAAA"), 60)


@pytest.mark.parametrize("key", [f"fairway.:{SECRET}", f"HMAC-MD5:old:{SECRET}"])
def test_keys_are_taken_as_people_write_them(port: int, key: str) -> None:
    hook(port, "set", f"k{len(key)}.example.test.", "192.0.2.1", RFC2136_KEY=key)
    assert served(port, f"k{len(key)}.example.test.", "A") == ["30 192.0.2.1"]


@pytest.mark.parametrize(
    ("name", "more", "reason"),
    [
        ("alias.example.test.", {}, "has a CNAME record"),
        ("away.example.test.", {}, "has a CNAME record"),
        ("app.other.test.", {}, "is not authoritative for app.other.test"),
        ("x.sub.example.test.", {"RFC2136_ZONE": "sub.example.test"}, "NOTAUTH to an update of zone sub.example.test"),
        ("x.example.test.", {"RFC2136_KEY": f"hmac-sha512:reader:{SECRET}"}, "its policy must allow A and AAAA"),
        ("x.example.test.", {"RFC2136_KEY": f"hmac-sha512:fairway:{SECRET}"}, "with another algorithm"),
        ("x.example.test.", {"RFC2136_KEY": SECRET}, "is not ALGORITHM:NAME:SECRET"),
        ("x.example.test.", {"RFC2136_SERVER": "127.0.0.1:port"}, "is not HOST or HOST:PORT"),
    ],
)
def test_a_failure_names_its_cause(port: int, name: str, more: dict[str, str], reason: str) -> None:
    with pytest.raises(Failure, match=reason) as failure:
        hook(port, "set", name, "192.0.2.9", **more)
    assert SECRET not in str(failure.value)
