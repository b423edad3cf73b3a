"""A host that boots and finds no leader starts the tasks that no other host can have taken."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from daemon.node.host.saved_view import SNAPSHOT_FILE
from proto import objects_pb2 as objects
from tests.simulated.volumes import Data, compose
from tests.simulated.volumes import image as image_volume
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.kernel.traffic import Load

DB = "shop/db"
SECRET = "correct horse battery staple"
SAVED_S, UP_S = 2.0, 15.0
SLOW = ["sh", "-c", "sleep 4; exec httpd -f -p 8000 -h /www"]

Make = Callable[..., Cluster]


def service(constraint: str = "node.hostname != host-1", **more: Any) -> dict[str, Any]:
    placed = {"placement": {"constraints": [constraint]}}
    return {"image": "static-web:1", "init": True, "expose": ["8000"], "deploy": placed, **more}


def deploy(cluster: Cluster, **services: Any) -> None:
    (cluster.folder / "token").write_text(SECRET)
    top = {"volumes": {"data": {}, "sized": image_volume("ext4")}, "secrets": {"token": {"file": "token"}}}
    cluster.load_image()
    cluster.deploy(json.dumps({"name": "shop", "services": services, **top}))
    cluster.sleep(SAVED_S)


def started(cluster: Cluster, host: Host) -> dict[str, float]:
    return {life.task.service: life.started_s for life in cluster.judge.running() if life.host is host}


def boot_alone(cluster: Cluster, host: Host) -> None:
    for each in cluster.hosts:
        if each.powered:
            each.cut_power()
    host.power_on()
    cluster.sleep(UP_S)


def assert_adopted(cluster: Cluster, host: Host) -> None:
    containers = list(host.containerd.running())
    cluster.make_whole()
    cluster.sleep(UP_S)
    for container in containers:
        task = cluster.store.get(objects.Task, container.id)
        assert container.running and task.status.ready
        assert [each.slot for each in cluster.tasks(f"shop/{task.service}")].count(task.slot) == 1


def test_the_second_of_two_hosts_comes_up_alone_and_the_leader_adopts_its_tasks(make_cluster: Make) -> None:
    cluster = make_cluster(hosts=2)
    host = cluster["host-2"]
    deploy(
        cluster,
        db=service(command=SLOW, volumes=["data:/data"], secrets=["token"], environment={"PASSWORD": SECRET}),
        migrate=service(
            command=["true"], expose=[], volumes=["data:/data"], depends_on={"db": {"condition": "service_healthy"}}
        ),
        app=service(volumes=["sized:/data"], depends_on={"migrate": {"condition": "service_completed_successfully"}}),
        web=service(deploy={"replicas": 2}),
        front=service("node.hostname == host-2", depends_on=["web"]),
    )
    for _ in range(2):
        boot_alone(cluster, host)
        started_s = started(cluster, host)
        assert started_s.keys() == {"db", "app"}
        assert started_s["app"] > started_s["db"] + 4
    load = Load(cluster, DB, via=[host])
    assert host.kernel.resolve("tasks.db.shop.fairway.internal") == [cluster.tasks(DB)[0].address]
    files = (path for path in host.config.host.state_folder.rglob("*") if path.is_file())
    assert not [path for path in files if SECRET.encode() in path.read_bytes()]

    said = cluster.fairway("status", host=host, ok=False).stdout
    assert "Running:    shop/app.1, shop/db.1\n" in said
    assert "shop/front.1: it starts after web" in said and "another host may have replaced it" in said
    assert "To start:   host-1," in said

    assert_adopted(cluster, host)
    assert load.failures == []
    assert [len(cluster.serving(f"shop/{name}")) for name in ("web", "front")] == [2, 1]
    assert len(cluster.tasks("shop/migrate")) == 1


def test_a_worker_that_was_shut_down_comes_up_behind_a_partition(make_cluster: Make) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    host = cluster["host-2"]
    vault = service(volumes=["sized:/data"], secrets=["token"])
    deploy(cluster, db=service(volumes=["data:/data"]), agent=service(deploy={"mode": "global"}), vault=vault)
    host.kernel.system.shutting_down = True
    host.stop_daemon()
    cluster.wait(lambda: not host.daemon_runs, "the host has stopped its tasks")
    host.cut_power()
    cluster.links.partition([host])
    host.power_on()
    cluster.sleep(UP_S)
    host.containerd.running()[0].kill(1)
    cluster.sleep(5)
    assert started(cluster, host).keys() == {"db", "agent"}
    load = Load(cluster, DB, via=[host])
    assert "shop/vault.1: only a voter has" in cluster.fairway("status", host=host, ok=False).stdout
    assert load.failures == []
    assert_adopted(cluster, host)
    assert cluster.serving("shop/vault")
    assert not load.failing  # a task that was marked lost gets no new connections until the leader has resumed it


def test_a_task_starts_after_its_dependency_on_another_host(make_cluster: Make) -> None:
    cluster = make_cluster(hosts=1, workers=2)
    _, first, second = cluster.hosts
    deploy(cluster, app=service("node.hostname == host-2", depends_on=["db"]), db=service("node.hostname == host-3"))
    boot_alone(cluster, first)
    assert not started(cluster, first)
    second.power_on()
    cluster.sleep(UP_S)
    assert started(cluster, first)["app"] > started(cluster, second)["db"]
    assert_adopted(cluster, first)


def test_an_outdated_saved_view_starts_no_task_whose_volume_has_moved(cluster: Cluster, image: None) -> None:
    cluster.deploy(compose("shop", {"data": {}}))
    cluster.sleep(SAVED_S)
    data = Data(cluster, "shop/data")
    host = data.home
    path = host.config.host.state_folder / SNAPSHOT_FILE
    outdated = path.read_bytes()
    cluster.fairway("volume", "move", data.name, data.other().name)
    path.write_bytes(outdated)
    boot_alone(cluster, host)
    assert not started(cluster, host)
    said = cluster.fairway("status", host=host, ok=False).stdout
    assert "Running:    nothing" in said and "shop/s.1: only a leader can start it" in said
    assert "To start:   1 of host-" in said
    cluster.make_whole()


def test_a_task_does_not_start_on_an_empty_folder_while_its_disk_is_missing(make_cluster: Make) -> None:
    cluster = make_cluster(hosts=2)
    host = cluster["host-2"]
    deploy(cluster, db=service(volumes=["data:/data"]))
    folder = host.config.storage.volumes_folder / Data(cluster, "shop/data").id
    host.cut_power()
    unmounted = folder.rename(cluster.folder / "unmounted")
    boot_alone(cluster, host)
    assert not started(cluster, host) and not folder.exists()
    unmounted.rename(folder)
    cluster.wait(host.containerd.running, "it starts on its data")
    assert_adopted(cluster, host)


def test_with_a_leader_a_host_restarts_nothing_by_itself(make_cluster: Make) -> None:
    cluster = make_cluster(hosts=2)
    host = cluster["host-2"]
    deploy(cluster, db=service(volumes=["data:/data"]))
    host.cut_power()
    host.power_on()
    cluster.wait(host.containerd.running, "a new task runs", 4)
    cluster.sleep(UP_S)
    assert [task.status.host_restarts for task in cluster.tasks(DB)] == [0, 0]
