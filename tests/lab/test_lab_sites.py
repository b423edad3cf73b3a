"""The sites of a lab behave as the networks that they stand for. Clients take the place of hosts, which is quick."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from lab import system_calls
from lab.cluster import Lab
from lab.layout import LabError
from lab.sites import Site, parse_sites
from tests.lab.lab_fixtures import STAND_IN, unique_name

PORT = 7000
LOST_SECONDS = 0.2
IP_MTU_DISCOVER, IP_PMTUDISC_DO, IP_MTU = 10, 2, 14
Sockets = dict[str, socket.socket]


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    sites = parse_sites("cloud=nat:0,rented=public:0,flat=home,office=home:0")
    folder = tmp_path_factory.mktemp("sites") / "lab"
    with Lab.make(unique_name(), sites=sites, state_folder=folder, daemon_command=STAND_IN) as made:
        for site in sites:
            made.client(f"in-{site.name}", site=site.name)
        made.client("next-door", site="flat")
        made.client("outside")
        yield made


@pytest.fixture
def ends(lab: Lab) -> Iterator[Sockets]:
    """A UDP socket in each client."""

    def bound(name: str) -> socket.socket:
        system_calls.enter_network(int(lab.client_namespace(name).parts[2]))
        made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        made.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_DO)
        made.bind(("", PORT))
        return made

    with ThreadPoolExecutor(1) as thread, contextlib.ExitStack() as stack:
        yield {name: stack.enter_context(thread.submit(bound, name).result()) for name in lab.clients()}
    lab.heal()
    lab.set_mtu(1500)


def exchange(ends: Sockets, sender: str, receiver: str, address: str, data: bytes = b"hello") -> str:
    """Sends there and back. Returns the address that the receiver saw."""
    ends[sender].sendto(data, (address, PORT))
    for end in ends.values():
        end.settimeout(10)
    got, seen = ends[receiver].recvfrom(2000)
    ends[receiver].sendto(got, seen)
    assert ends[sender].recv(2000) == data
    return str(seen[0])


def is_lost(ends: Sockets, sender: str, receiver: str, address: str, data: bytes = b"hello") -> bool:
    ends[sender].sendto(data, (address, PORT))
    ends[receiver].settimeout(LOST_SECONDS)
    with contextlib.suppress(TimeoutError):
        return not ends[receiver].recv(2000)
    return True


def test_sites_are_read_from_the_command_line() -> None:
    assert parse_sites("eu/fra=public:2, us/den=home") == [Site("fra", "public", 2, "eu"), Site("den", "home", 1, "us")]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("public", "is not a site"),
        ("a=cloud", "unknown kind"),
        ("a=nat,a=home", "two sites"),
        ("eu/a=nat,b=nat", "every site"),
        ("A b=nat", "site name"),
    ],
)
def test_wrong_sites_are_refused(text: str, words: str) -> None:
    with pytest.raises(LabError, match=words):
        parse_sites(text)


@pytest.mark.lab
@pytest.mark.release
def test_routers_translate_as_their_kind_does(lab: Lab, ends: Sockets) -> None:
    assert lab.address("in-flat") == lab.address("in-office")
    assert is_lost(ends, "outside", "in-flat", lab.public_address("flat"))
    assert is_lost(ends, "in-rented", "in-cloud", lab.address("in-cloud"))
    for sender in ("in-rented", "in-flat", "next-door", "in-office", "outside"):
        assert exchange(ends, sender, "in-cloud", lab.public_address("in-cloud")) == lab.public_address(sender)
    assert exchange(ends, "in-cloud", "outside", lab.address("outside")) == "240.0.1.201"
    assert "192.168.1.11/24" in lab.run_in("host-1", ["ip", "address", "show", "eth0"]).stdout


@pytest.mark.lab
@pytest.mark.release
def test_what_crosses_is_delayed_and_captured(lab: Lab, ends: Sockets) -> None:
    with lab.capture() as packets:
        exchange(ends, "in-flat", "next-door", lab.address("next-door"), b"near")
        began = time.monotonic()
        exchange(ends, "in-flat", "in-rented", lab.address("in-rented"), b"far")
        assert time.monotonic() - began >= 0.04
    assert [(packet.site, packet.source, packet.payload) for packet in packets] == [
        ("flat", lab.public_address("flat"), b"far"),
        ("rented", lab.address("in-rented"), b"far"),
    ]


@pytest.mark.lab
@pytest.mark.release
def test_a_site_is_cut_off_and_returns_with_another_address(lab: Lab, ends: Sockets) -> None:
    rented, old = lab.address("in-rented"), lab.public_address("flat")
    exchange(ends, "in-flat", "in-rented", rented)
    lab.cut("flat")
    assert is_lost(ends, "in-flat", "in-rented", rented)
    exchange(ends, "in-flat", "next-door", lab.address("next-door"))
    exchange(ends, "in-office", "in-rented", rented)
    lab.heal("flat")
    new = lab.renumber("flat")
    assert exchange(ends, "in-flat", "in-rented", rented) == new != old


@pytest.mark.lab
@pytest.mark.release
@pytest.mark.parametrize("silent", [True, False])
@pytest.mark.parametrize("narrow", ["rented", "cloud"])
def test_a_small_mtu_drops_large_packets(lab: Lab, ends: Sockets, narrow: str, silent: bool) -> None:
    lab.run_in("in-cloud", ["ip", "route", "flush", "cache"])
    lab.set_mtu(1300, narrow, silent=silent)
    rented = lab.address("in-rented")
    assert is_lost(ends, "in-cloud", "in-rented", rented, bytes(1273))
    exchange(ends, "in-cloud", "in-rented", rented, bytes(1272))
    ends["in-cloud"].connect((rented, PORT))
    assert ends["in-cloud"].getsockopt(socket.IPPROTO_IP, IP_MTU) == (1500 if silent else 1300)
