"""Hosts whose time of day is wrong, or is corrected."""

from __future__ import annotations

import shutil
from collections.abc import Callable

import pytest

from proto.releases_pb2 import Release
from tests.simulated.site import APP, WEB, running
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.kernel.traffic import Load

HOUR_S, YEAR_S = 3600, 365 * 86_400
EVERY_MINUTE = """
name: site
services:
  web:
    image: static-web:1
    command: ["true"]
    deploy: {mode: replicated-job}
    x-fairway: {schedule: {cron: "* * * * *"}}
"""
SLOW_START = """
name: site
services:
  web:
    image: static-web:1
    command: [sh, -c, "sleep 20; touch /tmp/up; sleep infinity"]
    healthcheck: {test: "test -e /tmp/up", interval: 1s, start_period: 1m}
"""
CANARY = """
name: site
services:
  web:
    image: static-web:1
    environment: {{ROUND: "{round}"}}
    deploy: {{replicas: 2}}
    x-fairway: {{rollout: {{strategy: canary, steps: [{{share: 50%, wait: 1m}}]}}}}
"""
either_way = pytest.mark.parametrize("jump_s", [HOUR_S, -HOUR_S], ids=["forward", "back"])


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster]) -> Cluster:
    cluster = make_cluster(hosts=1, workers=1)
    cluster.load_image()
    return cluster


def jump_all(cluster: Cluster, seconds: float) -> None:
    for host in cluster.hosts:
        host.jump_clock(seconds)


@either_way
@pytest.mark.parametrize("whose", ["host-1", "host-2", "all"])
def test_update_ends_in_time_through_a_jump(cluster: Cluster, jump_s: int, whose: str) -> None:
    cluster.deploy(APP.format(round=1, replicas=4))
    for host in cluster.hosts if whose == "all" else [cluster[whose]]:
        cluster.simulation.later(2, lambda host=host: host.jump_clock(jump_s))
    cluster.deploy(APP.format(round=2, replicas=4), "--timeout", "60s")
    assert [task.generation for task in cluster.serving(WEB)] == [2] * 4


def test_jump_forward_does_not_cut_the_settle_time_short(cluster: Cluster) -> None:
    cluster.simulation.later(10, lambda: jump_all(cluster, HOUR_S))
    began_s = cluster.simulation.now_s
    cluster.deploy(APP.format(round=1, replicas=1), "--settle", "30s")
    assert 30 <= cluster.simulation.now_s - began_s < 45


def test_jump_forward_does_not_fail_a_task_that_is_still_starting(cluster: Cluster) -> None:
    cluster.deploy(SLOW_START, "--detach")
    cluster.sleep(10)
    jump_all(cluster, HOUR_S)
    cluster.sleep(5)
    assert [release.state for release in cluster.store.table(Release)] == [Release.STATE_GOING]
    cluster.deploy(SLOW_START)
    assert len(cluster.serving(WEB)) == 1


def test_jump_forward_does_not_cut_the_step_of_a_canary_short(cluster: Cluster) -> None:
    cluster.deploy(CANARY.format(round=1))
    cluster.deploy(CANARY.format(round=2), "--detach")
    cluster.sleep(10)
    jump_all(cluster, HOUR_S)
    cluster.sleep(40)
    assert sorted(task.generation for task in cluster.serving(WEB)) == [1, 2]
    cluster.wait_stored(lambda: {task.generation for task in cluster.serving(WEB)} == {2}, "the rollout goes on", 60)


@either_way
def test_crashed_task_is_restarted_in_time_through_a_jump(cluster: Cluster, jump_s: int) -> None:
    cluster.deploy(APP.format(round=1, replicas=1).replace("replicas: 1", "restart_policy: {delay: 5s}"))
    cluster.container(cluster.serving(WEB)[0]).kill(1)
    cluster.sleep(1)
    jump_all(cluster, jump_s)
    cluster.wait_serving(WEB, 1, 7)


def test_schedule_goes_on_after_a_clock_far_ahead_is_corrected(cluster: Cluster) -> None:
    cluster.deploy(EVERY_MINUTE)
    jump_all(cluster, 24 * HOUR_S)
    cluster.sleep(65)
    before = cluster.service(WEB).runs[-1].number
    assert before <= 2  # not one run for each minute that was skipped
    jump_all(cluster, -24 * HOUR_S)
    cluster.wait_stored(lambda: cluster.service(WEB).runs[-1].number > before, "the job runs again", 62)


@pytest.mark.parametrize("back_again", [False, True], ids=["and stay", "and back"])
def test_hosts_stay_members_when_clocks_jump_past_their_certificates(cluster: Cluster, back_again: bool) -> None:
    cluster.deploy(APP.format(round=1, replicas=2))
    jump_all(cluster, 2 * YEAR_S)
    cluster.sleep(30)
    for host in cluster.hosts:
        host.kill_daemon()
        host.start_daemon()
    cluster.wait_steady()
    if back_again:
        jump_all(cluster, -2 * YEAR_S)
        for host in cluster.hosts:
            host.kill_daemon()
            host.start_daemon()
        cluster.wait_steady()
    cluster.deploy(APP.format(round=2, replicas=2), "--timeout", "60s")
    assert len(running(cluster)) == 2


def test_drain_moves_tasks_that_were_created_in_what_is_now_the_future(cluster: Cluster) -> None:
    cluster.deploy(APP.format(round=1, replicas=2))
    load = Load(cluster, WEB)
    jump_all(cluster, -HOUR_S)
    cluster.fairway("node", "drain", "host-2", "--timeout", "20s")
    assert len(cluster.tasks(WEB)) == 3
    assert load.failures == []


def test_leader_with_a_slow_clock_finishes_the_update_of_the_one_before(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=3)
    cluster.load_image()
    cluster.deploy(APP.format(round=1, replicas=4))
    leader, others = cluster.leader(), cluster.followers()
    for host in others:
        host.jump_clock(-600)
    cluster.simulation.later(2, leader.kill_daemon)
    cluster.simulation.later(5, leader.start_daemon)
    cluster.deploy(APP.format(round=2, replicas=4), "--timeout", "60s", host=others[0])


def test_voter_without_its_state_renews_an_expired_certificate(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=3)
    cluster.sleep(2)
    for host in cluster.hosts:
        host.cut_power()
    shutil.rmtree(cluster["host-3"].config.host.state_folder / "raft")
    jump_all(cluster, YEAR_S)
    cluster.make_whole()
    assert cluster.leader() is not None


@pytest.mark.parametrize("wrong_s", [9 * HOUR_S, 3 * YEAR_S, -YEAR_S // 2], ids=["ahead", "far ahead", "behind"])
def test_a_clock_that_was_wrong_at_init_locks_nobody_out(make_cluster: Callable[..., Cluster], wrong_s: int) -> None:
    cluster = make_cluster(hosts=0)
    cluster.on_host.append(lambda host: host.name == "host-1" and host.jump_clock(wrong_s))
    first = cluster.add_host()
    cluster.wait_steady()
    cluster.load_image()
    cluster.deploy(APP.format(round=1, replicas=1))
    cluster.fairway("context", "create", "prod")
    first.jump_clock(-wrong_s)
    cluster.sleep(15)
    assert "site" in cluster.fairway("ls", "--context", "prod").stdout
    cluster.fairway("logs", WEB)
    assert "broken" not in cluster.fairway("doctor", ok=False).stdout.replace("0 broken", "")
    if wrong_s > 0:  # otherwise the first token has expired
        cluster.add_host(worker=True)


def test_doctor_notices_a_host_that_cannot_call_its_own_api(cluster: Cluster) -> None:
    cluster["host-1"].jump_clock(11 * YEAR_S)  # past the end of the CA
    cluster["host-1"].kill_daemon()
    cluster["host-1"].start_daemon()
    cluster.poll(lambda: "cannot call its own API" in cluster.fairway("doctor", ok=False).stdout, "doctor says so")
    cluster["host-1"].jump_clock(-11 * YEAR_S)
    cluster.poll(lambda: "own API" not in cluster.fairway("doctor", ok=False).stdout, "it can again", 30)
