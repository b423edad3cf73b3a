"""A host follows the leader's changes at a cost that depends on the change, and ends where a fresh start does."""

from __future__ import annotations

import random

import pytest

from bench.scale.worker import TASKS_PER_HOST, endpoint, frontend, items, node
from daemon.agent.network.http_services import HttpServices
from daemon.agent.network.plan import NetworkView
from daemon.node.host import view as host_view
from daemon.node.host.view import HostView
from net.desired_changes import DesiredIndex
from net.dns.names import NameIndex
from net.firewall.rules import RulesetPlan
from proto import objects_pb2 as objects
from proto.host_pb2 import HostItem, HostState
from tests.tiers import scaled
from tests.work import counted


class Planners:
    def __init__(self, view: HostView) -> None:
        self.view, self.network, self.http = view, NetworkView("n0"), HttpServices()
        self.index, self.names, self.rules = DesiredIndex(), NameIndex(), RulesetPlan("fw0", "fwt*")
        self.look()

    def look(self) -> None:
        desired = self.network.desired(self.view)
        assert desired is not None
        change = self.index.advance(desired)
        self.names.advance(desired, self.index, change)
        self.rules.advance(desired, self.index, change)
        self.http.follow(self.view)
        self.routed = self.http.endpoints(self.view)

    def result(self) -> tuple[object, ...]:
        """Who was there and is gone, a fresh start cannot know."""
        elements = {name: each for name, each in self.rules.ruleset.elements.items() if not name.startswith("gone")}
        routed = {service: sorted(each.SerializeToString() for each in of) for service, of in self.routed.items()}
        index = self.index
        return index.desired, index.endpoints, index.addresses, index.host_addresses, elements, routed


def with_mesh(service: int) -> HostItem:
    item = frontend(service)
    item.frontend.http.port = 80
    item.frontend.http.mesh.SetInParent()
    return item


def cluster_of(hosts: int) -> HostView:
    view = HostView()
    view.apply(HostState(complete=True, put=[*items(hosts), with_mesh(0)]))
    return view


@pytest.mark.parametrize("seed", range(scaled(5, 100)))
def test_changes_lead_to_the_same_as_a_fresh_start(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host_view, "CHANGED_KEYS_MAX", 12)  # so that a look sometimes comes too late
    draw, hosts = random.Random(seed), 12
    view = cluster_of(hosts)
    planners = Planners(view)
    pool = [each for each in items(hosts) if each.key not in ("cluster/c", "node/n0")]
    pool += [endpoint(number, hosts, ready=False) for number in range(hosts * TASKS_PER_HOST)]
    pool += [*map(with_mesh, range(6)), *map(node, range(hosts, hosts + 20))]
    for step in range(40):
        chosen = draw.sample(pool, draw.randint(1, 8))
        split = draw.randint(0, len(chosen))
        view.apply(HostState(put=chosen[:split], removed_keys=[each.key for each in chosen[split:]]))
        if draw.random() < 0.1:
            view.apply(view.to_state())
        if draw.random() < 0.6:
            planners.look()
        if step % 8 == 7:
            planners.look()
            fresh = Planners(view)
            assert [each for each in planners.http.services if each.vip] == fresh.http.services
            if planners.http.services == fresh.http.services:  # else a removed member of the mesh lingers
                assert planners.result() == fresh.result()


def test_the_work_for_a_change_does_not_grow_with_the_tasks() -> None:
    def lines(hosts: int) -> dict[str, int]:
        planners, found = Planners(cluster_of(hosts)), {}
        network = objects.Network(meta=objects.Meta(id="new"), ordinal=9_999)
        for name, state in {
            "withdrawn": HostState(put=[endpoint(1, hosts, ready=False)]),
            "gone": HostState(removed_keys=[endpoint(1, hosts).key]),
            "added": HostState(put=[endpoint(1, hosts, again=True)]),
            "network": HostState(put=[HostItem(key="network/new", network=network)]),
            "service": HostState(put=[frontend(9_999)]),
            "join": HostState(put=[node(hosts)]),
        }.items():
            with counted() as work:
                planners.view.apply(state)
                planners.look()
            found[name] = work.lines
        return found

    small, large = lines(100), lines(400)
    assert all(large[name] < 1.5 * small[name] for name in small), (small, large)
