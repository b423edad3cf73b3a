"""Global and stateful services, and services whose tasks are bound to a host or to each other."""

from __future__ import annotations

import pytest

from tests.simulated.world.cluster import Cluster

pytestmark = pytest.mark.usefixtures("image")

HEAD = 'name: shop\nx-base: &base {image: "static-web:1", init: true}\nvolumes: {data: }\nservices:'


def hosts_of(cluster: Cluster, service: str) -> list[str]:
    return sorted(cluster.host_of(task).name for task in cluster.serving(f"shop/{service}"))


def test_global_service_follows_drain_and_constraints(cluster: Cluster) -> None:
    compose = f"{HEAD}\n  agent: {{<<: *base, volumes: ['data:/data'], deploy: {{mode: global%s}}}}"
    cluster.deploy(compose % "")
    assert hosts_of(cluster, "agent") == ["host-1", "host-2", "host-3"]
    cluster.fairway("node", "drain", "host-3")
    assert hosts_of(cluster, "agent") == ["host-1", "host-2"]
    assert not cluster["host-3"].containerd.running()
    cluster.fairway("node", "activate", "host-3")
    cluster.wait_serving("shop/agent", 3, seconds_max=2)
    cluster.deploy(compose % ", placement: {constraints: [node.hostname != host-2]}")
    assert hosts_of(cluster, "agent") == ["host-1", "host-3"]


def test_stateful_slots_start_in_order_and_keep_their_own_data(cluster: Cluster) -> None:
    compose = f"""{HEAD}
  db:
    <<: *base
    command: [sh, -c, "sleep %d; exec httpd -f -p 8000"]
    expose: ["8000"]
    volumes: ["data:/data"]
    deploy: {{replicas: 2}}
    x-fairway: {{stateful: true}}
"""
    cluster.deploy(compose % 2)
    before = [cluster.container(task) for task in cluster.serving("shop/db")]
    assert before[1].started_s > before[0].started_s + 2
    for container in before:
        container.write("/data/name", container.name.encode())
    cluster.deploy(compose % 3)
    after = [cluster.container(task) for task in cluster.serving("shop/db")]
    assert not any(container.running for container in before)
    assert [container.read("/data/name") for container in after] == [b"db.1", b"db.2"]
    assert after[1].started_s > after[0].started_s + 3


def test_tasks_bound_to_a_host_are_kept_when_it_returns(cluster: Cluster) -> None:
    host = cluster.followers()[0]
    there = f"deploy: {{placement: {{constraints: [node.hostname == {host.name}]}}}}"
    cluster.deploy(f"""{HEAD}
  db: {{<<: *base, {there}, volumes: ['data:/data']}}
  single: {{<<: *base, {there}, restart: 'no'}}
  agent: {{<<: *base, deploy: {{mode: global}}}}
""")

    def tasks() -> dict[str, tuple[int, bool]]:
        own = (task for name in ("db", "single", "agent") for task in cluster.tasks(f"shop/{name}"))
        return {task.meta.id: (task.status.pid, task.status.ready) for task in own}

    before, containers = tasks(), host.containerd.running()
    cluster.links.partition([host])
    cluster.poll(
        lambda: "is down" in str(cluster.json("show", "shop/db", host=cluster.leader())["pending_reasons"]),
        "the next task of db waits",
    )
    cluster.make_whole()
    cluster.wait_stored(lambda: tasks() == before, "the same tasks are ready, and there is no other", 5)
    assert host.containerd.running() == containers


def test_pack_and_affinity_put_tasks_on_one_host(cluster: Cluster) -> None:
    cluster.deploy(f"""{HEAD}
  web: {{<<: *base}}
  packed:
    <<: *base
    deploy: {{replicas: 3, resources: {{reservations: {{memory: 8M}}}}}}
    x-fairway: {{placement: {{strategy: pack}}}}
  cache:
    <<: *base
    depends_on: [web]
    deploy: {{replicas: 2}}
    x-fairway: {{placement: {{affinity: [{{service: web}}]}}}}
""")
    assert len(set(hosts_of(cluster, "packed"))) == 1
    assert hosts_of(cluster, "cache") == hosts_of(cluster, "web") * 2
