"""A rotation fails no request; a power cut during one costs only what it costs at any other time."""

from __future__ import annotations

from dataclasses import dataclass

import grpc
import pytest
import trio

from daemon.node.identity.authority import cluster_of
from daemon.node.identity.keys import certificate_request_pem, new_private_key
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.rotation_pb2 import StartRotationRequest
from tests.simulated.rotation.rotating import PHASES, api, assert_all_current, operator_credentials, rotate, wait_phase
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.kernel.traffic import Load
from tests.simulated.world.wires.http2 import Credentials
from tests.tiers import scaled

APP = """
name: site
services:
  web: {image: "static-web:1", init: true, secrets: [password], deploy: {replicas: 3}}
secrets:
  password: {external: true}
"""
WRITE_EVERY = 10


@dataclass(frozen=True)
class Failure:
    began_s: float
    host: Host
    is_write: bool
    details: str


class Calls:
    """Over the API port of each host in `via` in turn, without retries. Each write stores a secret."""

    def __init__(self, cluster: Cluster, credentials: Credentials, per_second: int) -> None:
        self.failures: list[Failure] = []
        self.sent = self.open = 0
        self.via = list(cluster.hosts)
        self.renewed: Credentials | None = None  # to use once all hosts trust the new CA
        self._cluster, self._per_second, self._stopped = cluster, per_second, False
        self._use(credentials)
        cluster.simulation.start(self._run)

    def _use(self, credentials: Credentials) -> None:
        self.renewed = None
        self._stubs = {host: api(host, credentials) for host in self._cluster.hosts}

    def stop(self) -> None:
        self._stopped = True
        self._cluster.wait(lambda: not self.open, "all calls are answered")

    async def _run(self) -> None:
        async with trio.open_nursery() as nursery:
            while not self._stopped:
                if self.renewed and cluster_of(self._cluster.store).rotation.phase > PHASES["trust"]:
                    self._use(self.renewed)
                self.sent += 1
                nursery.start_soon(self._call, self.sent, self.via[self.sent % len(self.via)])
                await trio.sleep(1 / self._per_second)

    async def _call(self, number: int, host: Host) -> None:
        began_s, is_write, stub = self._cluster.simulation.now_s, number % WRITE_EVERY == 0, self._stubs[host]
        self.open += 1
        try:
            if is_write:
                request = control.CreateFileRequest(kind=objects.FILE_KIND_SECRET, name=f"s-{number}", content=b"x")
                await stub.CreateFile(request, timeout=15)
            else:
                await stub.ListApps(control.ListAppsRequest(), timeout=15)
        except grpc.aio.AioRpcError as error:
            self.failures.append(Failure(began_s, host, is_write, error.details()))
        self.open -= 1


def begin(cluster: Cluster, per_second: int) -> tuple[Load, Calls]:
    """An operator starts the rotation and switches to the certificate in the reply."""
    cluster.fairway("secret", "create", "password", "-", stdin="hunter2")
    cluster.deploy(APP)
    credentials = operator_credentials(cluster)
    load, calls = Load(cluster, "site/web"), Calls(cluster, credentials, per_second)
    cluster.sleep(0.5)
    pem = certificate_request_pem(new_private_key())
    request = StartRotationRequest(ca=True, key=True, stolen=True, operator_request_pem=pem)
    reply = cluster.call(api(cluster.hosts[0], credentials).StartRotation, request)
    calls.renewed = Credentials(reply.ca_pem, reply.operator_certificate_pem)
    return load, calls


def test_no_request_fails_and_nothing_restarts(cluster: Cluster, image: None) -> None:
    load, calls = begin(cluster, per_second := scaled(10, 100))
    tasks, term = [task.meta.id for task in cluster.tasks("site/web")], cluster.leader().raft.status().term
    wait_phase(cluster)
    cluster.sleep(1)
    calls.stop()
    assert calls.sent > 10 * per_second
    assert (calls.failures, load.failures) == ([], [])
    assert [task.meta.id for task in cluster.tasks("site/web")] == tasks
    assert cluster.leader().raft.status().term == term
    assert_all_current(cluster)


@pytest.mark.parametrize("victim", scaled(["leader"], ["leader", "follower"]))
@pytest.mark.parametrize("phase", scaled(["renew"], list(PHASES)))
def test_a_power_cut_costs_only_what_was_on_that_host(cluster: Cluster, image: None, phase: str, victim: str) -> None:
    load, calls = begin(cluster, scaled(5, 100))
    wait_phase(cluster, PHASES[phase])
    host = cluster.wait_leader() if victim == "leader" else cluster.followers()[0]
    lost = {f"web.{task.slot}" for task in cluster.serving("site/web") if cluster.host_of(task) is host}
    calls.via.remove(host)
    load.deregister(host)
    cut_s = cluster.simulation.now_s
    host.cut_power()
    wait_phase(cluster)
    cluster.make_whole()
    cluster.wait_serving("site/web", 3)
    calls.via.append(host)
    cluster.sleep(1)
    calls.stop()
    for each in calls.failures:
        was_open_there = each.began_s <= cut_s and (each.host is host or (victim == "leader" and each.is_write))
        assert was_open_there, each
    for _, reason in load.failures:
        assert {host.name, *lost} & set(reason.split()), reason
    assert not load.failing
    assert_all_current(cluster)


def test_dropping_the_old_ca_causes_no_election(cluster: Cluster) -> None:
    """All voters dial each other again at the same moment, which takes longer than the leader's heartbeats allow."""
    leader, term = cluster.wait_leader(), cluster.json("status")["term"]
    cluster.links.slow_down(leader, 0.08)
    rotate(cluster, key=False)
    assert cluster.json("status")["term"] == term
