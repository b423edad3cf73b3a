"""A host that is back before it counts as down reports its tasks as ended. That is no failure of theirs."""

from __future__ import annotations

import pytest

from proto import objects_pb2 as objects
from proto.rollouts_pb2 import Rollout
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host

pytestmark = pytest.mark.usefixtures("image")

HEAD = 'name: shop\nx-base: &base {image: "static-web:1", init: true}\nservices:'


def cut_power_briefly(cluster: Cluster, host: Host) -> None:
    """Returns when the cluster knows that the host's tasks have ended."""
    lost = [container.id for container in host.containerd.running()]
    assert lost
    host.cut_power()
    cluster.sleep(0.5)
    host.power_on()

    def reported() -> bool:
        assert cluster.node(host).state == objects.NODE_STATE_READY, "the power cut was not short"
        return all(cluster.store.get(objects.Task, each).status.state == objects.TASK_STATE_FAILED for each in lost)

    cluster.wait_stored(reported, "the host has reported its tasks")


@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
def test_short_power_cuts_use_up_no_attempts(cluster: Cluster, mode: str) -> None:
    host = cluster.followers()[0]
    compose = f"""{HEAD}
  work:
    <<: *base
    deploy:
      mode: {mode}
      placement: {{constraints: [node.hostname == {host.name}]}}
      restart_policy: {{condition: on-failure, max_attempts: 1, window: 1h}}
"""
    cluster.deploy(compose, "--detach")
    for _ in range(3):
        cluster.wait(host.containerd.running, "the task runs", 10)
        cluster.sleep(1)
        cut_power_briefly(cluster, host)
    cluster.wait(host.containerd.running, "the task runs again", 10)
    assert {task.attempt for task in cluster.tasks("shop/work")} == {0}


@pytest.mark.parametrize("action", ["pause", "rollback"])
def test_short_power_cut_does_not_fail_an_update(cluster: Cluster, action: str) -> None:
    compose = f"""{HEAD}
  web:
    <<: *base
    environment: {{VERSION: "%d"}}
    deploy: {{replicas: 3, update_config: {{parallelism: 0, failure_action: {action}, monitor: 10s}}}}
"""
    cluster.deploy(compose % 1)
    cluster.deploy(compose % 2, "--detach")
    cluster.sleep(4)
    assert cluster.service("shop/web").rollout.state == Rollout.STATE_GOING
    cut_power_briefly(cluster, cluster.followers()[0])
    cluster.sleep(15)
    rollout = cluster.service("shop/web").rollout
    assert (rollout.state, rollout.back_to) == (Rollout.STATE_DONE, 0)
    assert [task.spec.container.environment["VERSION"] for task in cluster.serving("shop/web")] == ["2"] * 3
