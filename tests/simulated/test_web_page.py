"""Voters keep the web page's process running, and tell it what it needs."""

from __future__ import annotations

import pytest

from daemon.network.ingress.agent import ProxyAgent
from tests.simulated.world.machine import SimulatedMachine


@pytest.fixture
def processes(monkeypatch):
    """The latest order of each that runs, by its address. One for broken.test ends at once."""
    running = {}

    async def serve_page(_machine, orders):
        order = await anext(orders)
        try:
            while order.host != "broken.test":
                running[order.address] = order
                order = await anext(orders)
        finally:
            running.pop(order.address, None)
        return 1

    monkeypatch.setattr(SimulatedMachine, "serve_page", serve_page)
    return running


@pytest.fixture
def proxies(monkeypatch):
    """The configuration that each would give to Envoy."""
    planned = {}
    monkeypatch.setattr(ProxyAgent, "_configure", lambda agent, wanted: planned.update({agent: wanted}))
    return planned


def voters_behind(configuration):
    secured = (each for each in configuration.clusters.values() if "transport_socket" in each)
    tasks = (task for each in secured for task in each["load_assignment"]["endpoints"][0]["lb_endpoints"])
    return {task["endpoint"]["address"]["socket_address"]["address"] for task in tasks}


def test_the_processes_follow_the_settings(processes, proxies, cluster):
    cluster.fairway("ui", "enable", "broken.test")
    cluster.poll(lambda: len(cluster.json("ui", "status")["problems"]) == 3, "every voter says that it fails")
    cluster.fairway("ui", "enable", "page.test")
    cluster.poll(lambda: len(processes) == 3 and not cluster.json("ui", "status")["problems"], "it is served")
    assert len({each.voters[0].host for each in processes.values()}) == 3  # each asks its own host first
    assert list(map(voters_behind, proxies.values())) == [set(processes)] * 3
    cluster.fairway("auth", "provider", "create", "corp", "--issuer=https://id.test", "--client-id=a", "--no-check")
    cluster.fairway("auth", "provider", "create", "ci", "--type=github", "--no-check")
    cluster.poll(lambda: all([e.oidc.provider for e in each.logins] == ["corp"] for each in processes.values()), "told")
    cluster.fairway("ui", "disable")
    cluster.poll(lambda: not processes, "they have ended")
