"""What clients see of a service through scaling, updates, dying daemons and damaged rules."""

from __future__ import annotations

import pytest

from daemon.node.config.sections import TimingConfig
from proto import objects_pb2 as objects
from tests.simulated.site import APP, REPLICAS, WEB, deploy_site, running
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.kernel.traffic import Connection, Load


@pytest.fixture
def load(cluster: Cluster) -> Load:
    deploy_site(cluster)
    return Load(cluster, WEB)


def test_scaling_down_and_up_fails_no_request(cluster: Cluster, load: Load) -> None:
    cluster.hosts[2].kernel.apply_delay_s = 2.0  # longer than a task lingers
    cluster.fairway("scale", f"{WEB}=1")
    cluster.wait(lambda: len(running(cluster)) == 1, "the other tasks have stopped")
    cluster.fairway("scale", f"{WEB}={REPLICAS}")
    cluster.wait(lambda: len(load.answered_by) == 2 * REPLICAS - 1, "the new tasks answer")
    assert load.failures == []


def test_replacing_all_tasks_fails_no_request(cluster: Cluster, load: Load) -> None:
    before = running(cluster)
    cluster.deploy(APP.format(round=2, replicas=REPLICAS))
    cluster.wait(lambda: not before & running(cluster), "the old tasks have stopped")
    assert len(running(cluster)) == REPLICAS
    assert load.answered_by == before | running(cluster)
    assert load.failures == []


def test_an_open_connection_delays_the_stop_of_its_task(cluster: Cluster, load: Load) -> None:
    connection = Connection(cluster.hosts[0], cluster.service(WEB).meta.id)
    cluster.fairway("scale", f"{WEB}=0")
    cluster.wait(lambda: running(cluster) == {connection.container.id}, "the idle tasks have stopped")
    cluster.sleep(2)
    connection.close()
    cluster.wait(lambda: not running(cluster), "the last task stops", seconds_max=0.5)


def test_killing_every_daemon_fails_no_request_and_restarts_no_container(cluster: Cluster, load: Load) -> None:
    before = running(cluster)
    for host in cluster.hosts:
        host.containerd.kill()
        host.kill_daemon()
        cluster.sleep(1)
        host.containerd.start()
        host.start_daemon()
        cluster.wait_steady()
    cluster.sleep(5)
    assert running(cluster) == load.answered_by == before
    assert load.failures == []


def test_a_frozen_daemon_keeps_its_tasks_while_its_kernel_answers(cluster: Cluster, load: Load) -> None:
    host, before = cluster.followers()[0], running(cluster)
    host.freeze_daemon()
    cluster.sleep(TimingConfig().host_restart_ms / 1000 - 2)
    assert cluster.node(host).state == objects.NODE_STATE_SILENT
    host.thaw_daemon()
    cluster.wait_steady()
    assert running(cluster) == {task.meta.id for task in cluster.tasks(WEB)} == before
    assert load.failures == []


def test_the_tasks_of_a_frozen_leader_are_replaced_without_a_failed_request(cluster: Cluster, load: Load) -> None:
    host = cluster.wait_leader()
    old = {container.id for container in host.containerd.running()}
    assert old
    host.freeze_daemon()
    cluster.wait_stored(lambda: cluster.node(host).state == objects.NODE_STATE_DOWN, "it is down")
    cluster.wait(lambda: len(load.answered_by) == REPLICAS + len(old), "the replacements answer")
    host.thaw_daemon()
    cluster.wait(lambda: not old & running(cluster), "the old tasks have stopped")
    cluster.wait_steady()
    assert len(running(cluster)) == REPLICAS
    assert load.failures == []


def test_flushed_rules_are_back_within_two_seconds(cluster: Cluster, load: Load) -> None:
    cluster.sleep(15)  # the periodic check has slowed down by now
    flushed_s = cluster.simulation.now_s
    cluster.hosts[1].kernel.flush_rules()
    cluster.wait(lambda: load.recovered_s, "requests succeed again")
    assert (flushed_s, "host-2 has no rules") in load.failures
    assert load.recovered_s - flushed_s < 2
