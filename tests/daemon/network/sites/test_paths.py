"""The paths between sites, as every host plans them for itself."""

from __future__ import annotations

import itertools
import random
from pathlib import Path as Folder
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from bench.scale.worker import node as plain_node
from daemon.agent.network.plan import NetworkView
from daemon.network.sites.agent import TunnelAgent
from daemon.network.sites.peer_addresses import PeerAddresses
from daemon.network.sites.plan import peer_of
from daemon.network.sites.roster import load_roster, save_roster
from daemon.node.host.view import HostView
from daemon.node.identity.identity import ROSTER_FILE
from daemon.node.identity.keys import new_private_key
from net.desired_changes import DesiredIndex
from net.firewall.rules import RulesetPlan
from net.firewall.sites import CHAINS
from net.overlay.plan import overlay_of
from proto import objects_pb2 as objects
from proto.host_pb2 import HostItem, HostState
from proto.rules.paths import Path, address_from, parse_public_endpoint, path_between, site_address
from tests.work import counted


def node(number: int, zone: str, public: bool = False, address: str = "") -> HostItem:
    item = plain_node(number)
    item.node.meta.labels["zone"], item.node.site_key = zone, number.to_bytes(32)
    item.node.address = address or item.node.address
    item.node.public_address = f"203.0.{number >> 8}.{number & 255}" if public else ""
    item.node.voter = number == 1
    return item


def cluster(relay: str | None) -> HostItem:
    settings = objects.NetworkSettings(host_pool="10.0.0.0/9", vip_pool="10.128.0.0/16", vxlan_id=1, vxlan_port=4789)
    sites = None if relay is None else objects.Sites(relay_node_id=relay)
    return HostItem(key="cluster/c", cluster=objects.Cluster(meta=objects.Meta(id="c"), network=settings, sites=sites))


def view_of(*items: HostItem) -> HostView:
    view = HostView()
    view.apply(HostState(complete=True, put=items))
    return view


@pytest.mark.parametrize("seed", range(20))
def test_a_packet_between_any_two_sites_is_taken_at_every_hop(seed: int) -> None:
    draw = random.Random(seed)
    nodes = [node(n, draw.choice("abc"), public=n == 0 or draw.random() < 0.3).node for n in range(7)]
    relay = draw.choice([each for each in nodes if each.public_address])

    def next_hop(here: objects.Node, to: objects.Node) -> objects.Node:
        """As WireGuard: the peer with the longest prefix."""
        peers = {peer.peer.inner: each for each in nodes if (peer := peer_of(here, each, relay.meta.id))}
        return peers.get(site_address(to)) or peers["198.19.0.0/16"]

    for source, target in itertools.permutations(nodes, 2):
        if (path := path_between(source, target, True)) is not Path.DIRECT:
            hops = [source, *([relay] if path is Path.RELAYED else []), target]
            for here, there in itertools.pairwise(hops):
                assert next_hop(here, target) is there and next_hop(there, source) is here
                out, back = peer_of(here, there, relay.meta.id), peer_of(there, here, relay.meta.id)
                assert all(
                    each.keepalive_seconds for each, other in ((out, back), (back, out)) if not other.peer.endpoint
                )


def test_zones_without_a_public_address_change_nothing() -> None:
    items = node(0, "a"), node(1, "b")
    view = view_of(cluster(None), *items)
    paths, desired = PeerAddresses("c", "n0", view, None), NetworkView("n0").desired(view)
    other = items[1].node
    assert paths.address_of("n1", other.address) == address_from(None, other, False) == other.address
    assert not paths.nodes and desired.hosts.get("n1").address == other.address


def test_no_private_address_of_another_site_is_dialled_or_trusted() -> None:
    view = view_of(cluster(None), node(0, "a"), node(1, "b", True, "192.168.1.5"), node(2, "c", address="192.168.1.6"))
    network, index, rules = NetworkView("n0"), DesiredIndex(), RulesetPlan("fwx0", "fwt*")
    paths = PeerAddresses("c", "n0", view, None)

    def follow(relay: str | None) -> set[str]:
        view.apply(HostState(put=[cluster(relay)]))
        paths.sync_from_view()
        desired = network.desired(view)
        rules.advance(desired, index, index.advance(desired))
        return {each.address for each in overlay_of(desired, 1).forwardings}

    assert follow("n1") == {"198.19.0.2", "198.19.0.3"} and set(CHAINS) <= rules.ruleset.chains.keys()
    assert not [key for key in rules.ruleset.elements["underlays"] if key.startswith((b"\xc0\xa8", b"\xcb"))]
    assert [paths.address_of(each, "192.168.1.6") for each in ("n2", "unknown")] == ["198.19.0.3", "198.19.0.0"]
    assert follow(None) == {"192.168.1.5", "192.168.1.6"} and not set(CHAINS) & rules.ruleset.chains.keys()


def test_the_roster_gives_the_paths_before_any_state(tmp_path: Folder) -> None:
    view = view_of(cluster("n2"), node(0, "a"), node(1, "b", True), node(2, "c", True), node(3, "d"))
    save_roster(tmp_path, PeerAddresses("c", "n0", view, None).roster())
    assert load_roster(tmp_path, "another cluster") is None
    paths = PeerAddresses("c", "n0", HostView(), load_roster(tmp_path, "c"))
    assert {each.meta.id for each in paths.nodes} == {"n0", "n1", "n2"} and paths.address_of("n1", "") == "198.19.0.2"
    (tmp_path / ROSTER_FILE).write_bytes(b"\xff")
    assert load_roster(tmp_path, "c") is None


def test_the_work_for_a_change_does_not_grow_with_the_hosts() -> None:
    async def lines(hosts: int) -> int:
        view = view_of(cluster("n1"), *(node(n, f"z{n % 9}", public=n % 2 == 1) for n in range(hosts)))
        paths = PeerAddresses("c", "n0", view, None)
        agent = TunnelAgent(SimpleNamespace(), paths, SimpleNamespace)
        agent._plan(paths.own, "n1")
        with counted() as work:
            view.apply(HostState(put=[node(hosts + 1, "new", public=True)], removed_keys=["node/n3"]))
            paths.sync_from_view()
            agent._plan(paths.own, "n1")
            paths.roster()
        return work.lines

    assert trio.run(lines, 1000) < 1.2 * trio.run(lines, 100)


def test_a_host_whose_node_is_gone_keeps_its_tunnel_until_it_leaves(tmp_path) -> None:
    """Its tasks still send to other sites, and without the tunnel's routes that would go to the default gateway."""
    view, tunnel = view_of(cluster("n1"), node(0, "a"), node(1, "b", public=True)), Mock()
    paths = PeerAddresses("c", "n0", view, None)
    agent = TunnelAgent(SimpleNamespace(key=new_private_key(), folder=tmp_path), paths, lambda: tunnel)

    async def main() -> None:
        await agent._reconcile()
        view.apply(HostState(removed_keys=["node/n0"]))
        paths.sync_from_view()
        await agent._reconcile()
        assert paths.own is None and tunnel.apply.called and not tunnel.remove.called
        await agent.remove()

    trio.run(main)
    assert tunnel.remove.called


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("203.0.113.7", ("203.0.113.7", 0)),
        ("203.0.113.7:9", ("203.0.113.7", 9)),
        ("[2001:DB8::1]:9", ("2001:db8::1", 9)),
    ],
)
def test_a_public_address_may_have_a_port(text: str, place: tuple[str, int]) -> None:
    assert parse_public_endpoint(text) == place


@pytest.mark.parametrize("text", ["", "host.example", "203.0.113.7:0", "203.0.113.7:65536", "203.0.113.7/24", "[::1]"])
def test_other_texts_are_no_public_address(text: str) -> None:
    with pytest.raises(ValueError, match=r"port|address"):
        parse_public_endpoint(text)
