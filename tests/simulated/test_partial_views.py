"""Whole daemons that are told only the endpoints that they need, as workers of a large cluster are."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from daemon.node.config.sections import TimingConfig
from daemon.node.host.view import HostView
from proto.host_pb2 import HostState
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.kernel.traffic import Load

APP = """
name: {name}
services:
  web:
    image: static-web:1
    init: true
    expose: ["8000"]
    environment: {{ROUND: "{round}"}}
    deploy: {{replicas: 2, placement: {{constraints: ["node.hostname == {host}"]}}}}
"""


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster]) -> Cluster:
    made = make_cluster(3, 2, labels={"endpoints": "needed"})
    made.load_image()
    made.deploy(APP.format(name="shop", host="host-4", round=1))
    made.deploy(APP.format(name="blog", host="host-5", round=1))
    return made


def test_an_update_fails_no_request_and_does_not_wait_for_a_host_that_knows_nothing_of_it(cluster: Cluster) -> None:
    shop = cluster.service("shop/web").meta.id
    cluster.wait(lambda: len(cluster["host-1"].kernel.backends[shop]) >= 2, "host-1 balances")
    assert not cluster["host-5"].kernel.backends[shop]
    load = Load(cluster, "shop/web", via=[cluster["host-1"], cluster["host-4"]])
    cluster["host-5"].kernel.apply_delay_s = 60
    began_s = cluster.simulation.now_s
    cluster.deploy(APP.format(name="shop", host="host-4", round=2))
    assert cluster.simulation.now_s - began_s < TimingConfig().withdraw_wait_ms_max / 1000
    assert load.failures == []
    cluster["host-5"].kernel.apply_delay_s = 0


def test_a_task_starts_when_its_host_balances_to_what_it_needs(cluster: Cluster) -> None:
    host, shop = cluster["host-5"], cluster.service("shop/web").meta.id
    running = {each.id for each in host.containerd.running()}
    host.kernel.apply_delay_s, backends_at_start = 0.5, []

    def note(*_: object) -> None:
        if {each.id for each in host.containerd.running()} - running:
            backends_at_start.append(len(host.kernel.backends[shop]))

    host.containerd.observers.append(note)
    client = (
        "  client: {image: 'static-web:1', init: true, deploy: {placement: {constraints: [node.hostname==host-5]}}}"
    )
    cluster.deploy(APP.format(name="shop", host="host-4", round=1) + client)
    assert backends_at_start[0]


def test_hosts_resume_after_a_change_of_leader_and_after_a_restart(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    resumed, apply = [], HostView.apply

    def note(view: HostView, state: HostState) -> set[str]:
        if state.complete and view.revision:  # not what it has saved
            resumed.append(state.resumed)
        elif state.complete and state.names_logs and not view.revision:
            resumed.append(None)
        return apply(view, state)

    cluster.sleep(5)
    monkeypatch.setattr(HostView, "apply", note)
    cluster.fairway("raft", "transfer", cluster.followers()[0].name)
    cluster.wait_steady()
    cluster.wait(lambda: len(resumed) >= 5, "all hosts are back")
    assert set(resumed) == {True}
    resumed.clear()
    cluster["host-4"].kill_daemon()
    cluster["host-4"].start_daemon()
    cluster.wait(lambda: len(resumed) == 2, "it has read its file and heard the leader")
    assert resumed == [None, True]
