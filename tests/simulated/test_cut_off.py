"""A site that is cut off from the voters: `on_disconnect: keep`, replicas for each zone, and time limits by zone."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from daemon.node.config.sections import TimingConfig, ZoneTimingConfig
from proto import objects_pb2 as objects
from tests.simulated.site import running
from tests.simulated.volumes import image as image_volume
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.kernel.traffic import Load

WEB, DB = "shop/web", "shop/db"
KEEP = {"on_disconnect": "keep"}
AT_HOME = {"placement": {"constraints": ["node.labels.zone == home"]}}
SECRET = "correct horse battery staple"
NOTICED_S = 10.0

Make = Callable[..., Cluster]


def two_sites(make_cluster: Make, at_home: int = 2, **settings: object) -> tuple[Cluster, list[Host]]:
    """One voter in the zone cloud, and workers in the zone home."""
    cluster = make_cluster(hosts=1, workers=at_home, labels={"zone": "home"}, **settings)
    cluster.fairway("node", "label", "host-1", "zone=cloud")
    cluster.load_image()
    return cluster, cluster.hosts[1:]


def service(own: dict[str, Any] = KEEP, **more: Any) -> dict[str, Any]:
    return {"image": "static-web:1", "init": True, "expose": ["8000"], "x-fairway": own, **more}


def web(version: int = 1, home: int = 2, cloud: int = 1, **more: Any) -> dict[str, Any]:
    zones = {"replicas_per_zone": {"home": home, "cloud": cloud}}
    return service(KEEP | zones, environment={"VERSION": str(version)}, **more)


def shop(top: dict[str, Any] | None = None, **services: Any) -> str:
    return json.dumps({"name": "shop", "services": services, **(top or {})})


def cut(cluster: Cluster, site: list[Host]) -> None:
    cluster.links.partition(site)
    cluster.sleep(NOTICED_S)
    assert {cluster.node(host).state for host in site} == {objects.NODE_STATE_DOWN}


def reboot(cluster: Cluster, host: Host, seconds: float = 20) -> None:
    host.cut_power()
    cluster.sleep(seconds)
    host.power_on()


def zones(cluster: Cluster, name: str) -> Counter[str]:
    return Counter(cluster.node(cluster.host_of(task)).meta.labels["zone"] for task in cluster.serving(name))


def ids(cluster: Cluster) -> set[str]:
    return {task.meta.id for task in cluster.store.table(objects.Task)}


def test_a_site_serves_through_ten_minutes_and_a_reboot_and_nothing_restarts_on_its_return(make_cluster: Make) -> None:
    cluster, home = two_sites(make_cluster)
    cloud, (rebooted, other) = cluster["host-1"], home
    (cluster.folder / "token").write_text(SECRET)
    (cluster.folder / "page.html").write_text("hello")
    on_rebooted = {"placement": {"constraints": [f"node.hostname == {rebooted.name}"]}}
    db = service(
        command=["sh", "-c", "sleep 4; exec httpd -f -p 8000 -h /www"],
        volumes=["plain:/plain", "sized:/sized", "./page.html:/page.html:ro"],
        secrets=["token"],
        configs=["motd"],
        deploy=on_rebooted,
    )
    top = {
        "volumes": {"plain": {}, "sized": image_volume("ext4")},
        "secrets": {"token": {"file": "token"}},
        "configs": {"motd": {"content": "welcome"}},
    }
    cluster.deploy(shop(top, db=db, web=web(depends_on={"db": {"condition": "service_healthy"}})))
    tasks, (database,) = ids(cluster), cluster.serving(DB)
    here = {task.meta.id: task.address for task in cluster.serving(WEB) if cluster.host_of(task) in home}

    cut(cluster, home)
    loads = [Load(cluster, WEB, via=[other]), Load(cluster, WEB, via=[cloud])]
    assert sorted(other.kernel.resolve("tasks.web.shop.fairway.internal")) == sorted(here.values())
    cluster.sleep(200)
    assert [load.failures for load in loads] == [[], []]

    cut_s = cluster.simulation.now_s
    reboot(cluster, rebooted)
    assert loads[0].recovered_s - cut_s < 4  # only requests for the task of the dead host, until that is noticed
    loads[0].failures.clear()
    cluster.sleep(30)
    after = [Load(cluster, name, via=home) for name in (WEB, DB)]
    started_s = {life.task.service: life.started_s for life in cluster.judge.running() if life.host is rebooted}
    assert started_s["web"] > started_s["db"] + 4
    assert after[0].answered_by == here.keys() and after[1].answered_by == {database.meta.id}
    assert sorted(rebooted.kernel.resolve("tasks.web.shop.fairway.internal")) == sorted(here.values())
    state = [path for path in rebooted.config.host.state_folder.rglob("*") if path.is_file()]
    assert not [path for path in state if SECRET.encode() in path.read_bytes()]
    assert (rebooted.config.host.run_folder / "secrets" / database.meta.id / "file-0").exists()
    cluster.sleep(340)

    containers = {each.id: each for host in cluster.hosts for each in host.containerd.running()}
    cluster.make_whole()
    cluster.sleep(30)
    assert {each.id: each for host in cluster.hosts for each in host.containerd.running()} == containers
    assert ids(cluster) == tasks == containers.keys()
    assert [load.failures for load in (*loads, *after)] == [[]] * 4
    assert loads[1].answered_by == {task.meta.id for task in cluster.serving(WEB)}
    assert cluster.serving(DB)[0].status.host_restarts == 1


@pytest.mark.release
def test_hosts_that_return_one_by_one_go_on_using_each_other(make_cluster: Make) -> None:
    cluster, (first, second) = two_sites(make_cluster)
    on_second = {"placement": {"constraints": [f"node.hostname == {second.name}"]}}
    cluster.deploy(shop(web=service(deploy=on_second)))
    load = Load(cluster, WEB, via=[first, second])
    cut(cluster, [first, second])
    cluster.links.heal()
    cluster.links.partition([second], [cluster["host-1"]])
    cluster.sleep(20)
    cluster.make_whole()
    cluster.sleep(5)
    assert load.failures == []


def test_the_host_follows_the_restart_policy_and_health_checks(make_cluster: Make) -> None:
    cluster, (host,) = two_sites(make_cluster, at_home=1)
    policies = {"always": "always", "twice": "on-failure:2", "never": "no"}
    check = {"test": ["CMD-SHELL", "test ! -e /tmp/sick"], "interval": "1s", "retries": 1}
    kept = {name: service(restart=policy, deploy=AT_HOME) for name, policy in policies.items()}
    cluster.deploy(shop(**kept, checked=service(healthcheck=check, deploy=AT_HOME), plain=service({}, deploy=AT_HOME)))
    names = {task.meta.id: task.service for task in cluster.store.table(objects.Task)}
    cut(cluster, [host])
    for expected in [{"always", "twice"}, {"always", "twice"}, {"always"}]:
        for container in host.containerd.running():
            if names[container.id] != "checked":
                container.kill(1)
        cluster.sleep(6)
        assert {names[each.id] for each in host.containerd.running()} == expected | {"checked"}
    assert not host.kernel.backends.get(cluster.service("shop/plain").meta.id)
    (sick,) = (each for each in host.containerd.running() if names[each.id] == "checked")
    sick.files["/tmp/sick"] = b""
    cluster.wait(lambda: not sick.running, "the unhealthy task is stopped")
    for _ in range(2):  # what has ended for good stays so
        reboot(cluster, host, 1)
        cluster.sleep(10)
        assert {names[each.id] for each in host.containerd.running()} == {"always", "checked"}
    cluster.make_whole()
    cluster.wait_serving("shop/always", 1)
    assert [task.status.host_restarts for task in cluster.tasks("shop/always")] == [5]


def test_with_a_leader_a_kept_task_that_fails_is_replaced_as_any_other(make_cluster: Make) -> None:
    cluster, _ = two_sites(make_cluster, at_home=1)
    cluster.deploy(shop(web=service(deploy=AT_HOME)))
    cluster.container(cluster.serving(WEB)[0]).kill(3)
    cluster.sleep(3)
    assert [(task.status.exit_code, task.status.ready) for task in cluster.tasks(WEB)] == [(3, False), (0, True)]


def test_changes_go_on_without_the_site_and_reach_it_on_its_return(make_cluster: Make) -> None:
    cluster, home = two_sites(make_cluster)
    spare = cluster.add_host(worker=True, labels={"zone": "cloud"})
    cluster.wait_steady()

    def app(version: int, **more: Any) -> str:
        said = {"environment": {"VERSION": str(version)}}
        everywhere, only_there = service(deploy={"mode": "global"}, **said), service(deploy=AT_HOME, **said)
        return shop(web=web(version, cloud=2, depends_on=["till"]), agent=everywhere, till=only_there, **more)

    cluster.deploy(app(1, old=service(deploy=AT_HOME)))
    cut(cluster, home)
    there = {each.id for host in home for each in host.containerd.running()}
    began_s = cluster.simulation.now_s
    said = cluster.deploy(app(2)).stdout
    assert "web: 2/2 ready; 2 more cut off, to follow on their return" in said
    cluster.fairway("node", "drain", spare.name)
    assert cluster.simulation.now_s - began_s < 20
    cluster.fairway("node", "activate", spare.name)
    cluster.fairway("maintenance", "run", "--hosts", spare.name, "--command", "true")
    assert there <= running(cluster)

    cluster.make_whole()
    cluster.wait(lambda: there.isdisjoint(running(cluster)), "all that ran in the site is replaced or removed")
    for name, count in ((WEB, 4), ("shop/agent", 4), ("shop/till", 1)):
        cluster.wait_serving(name, count)
        assert {task.generation for task in cluster.serving(name)} == {2}
    assert zones(cluster, WEB) == {"home": 2, "cloud": 2}


@pytest.mark.parametrize("command", [("drain",), ("rm", "--force")])
@pytest.mark.release
def test_an_operator_gives_a_dead_host_up(make_cluster: Make, command: tuple[str, ...]) -> None:
    cluster, (dead, _) = two_sites(make_cluster)
    cluster.deploy(shop(web=web()))
    dead.cut_power()
    cluster.sleep(NOTICED_S)
    assert len(cluster.serving(WEB)) == 2
    assert "the task is kept" in cluster.fairway("ps").stdout
    assert "it keeps 1 task" in cluster.fairway("doctor", ok=False).stdout
    assert "may only be cut off" in cluster.fairway("node", "rm", dead.name, ok=False).stderr
    cluster.fairway("node", *command, dead.name)
    cluster.wait_serving(WEB, 3)
    assert zones(cluster, WEB) == {"home": 2, "cloud": 1}
    dead.power_on()
    cluster.sleep(NOTICED_S)
    assert not dead.containerd.running()


@pytest.mark.release
def test_replicas_follow_their_zones(make_cluster: Make) -> None:
    cluster, _ = two_sites(make_cluster)
    cluster.deploy(shop(web=web(home=2, cloud=2)))
    before = running(cluster)
    cluster.deploy(shop(web=web(home=2, cloud=3)))
    assert zones(cluster, WEB) == {"home": 2, "cloud": 3} and before < running(cluster)
    load = Load(cluster, WEB)
    cluster.deploy(shop(web=web(version=2, home=2, cloud=3)))
    cluster.deploy(shop(web=web(version=2, home=3, cloud=1)))
    assert zones(cluster, WEB) == {"home": 3, "cloud": 1}
    cluster.fairway("service", "rollback", WEB)
    cluster.fairway("rebalance")
    assert zones(cluster, WEB) == {"home": 3, "cloud": 1}
    assert load.failures == []
    assert "replicas_per_zone" in cluster.fairway("scale", f"{WEB}=2", ok=False).stderr
    said = cluster.deploy(shop(web=service({"replicas_per_zone": {"hoem": 1}})), "--detach")
    assert "no host has the label zone=hoem" in said.stdout + said.stderr


def test_what_cannot_be_safe_is_refused(single: Cluster) -> None:
    single.load_image()
    copied = {"volumes": {"data": image_volume("btrfs", copies=1)}}
    for text, why in [
        (shop(copied, db=service(volumes=["data:/data"])), "when its lease runs out"),
        (shop(web=service(KEEP | {"floating_addresses": ["198.18.0.100"]}, ports=["80:8000"])), "has to give up"),
        (shop(once=service(deploy={"mode": "replicated-job"})), "cannot be keep for a job"),
        (shop(web=service(), side={"image": "static-web:1", "pid": "service:web"}), "services that share"),
        (shop(web=web(deploy={"replicas": 5})), "adds up to 3, and deploy.replicas is 5"),
        (shop(web=web(deploy={"mode": "global"})), "only for replicated services"),
        (shop(web=web(home=-1)), "replicas_per_zone.home"),
        (shop(web=service({"on_disconnect": "stay"})), "keep"),
    ]:
        refused = single.deploy(text, ok=False)
        assert refused.returncode and why in refused.stderr, refused.stderr


def test_a_zone_has_its_own_time_limit(make_cluster: Make) -> None:
    cluster, (far,) = two_sites(make_cluster, 1, timing=TimingConfig(zones=(ZoneTimingConfig("home", 30_000),)))
    near = cluster.add_host(worker=True, labels={"zone": "cloud"})
    cluster.wait_steady()
    cluster.links.partition([far, near])
    near_s = cluster.wait_stored(lambda: cluster.node(near).state == objects.NODE_STATE_DOWN, "it is down")
    far_s = cluster.wait_stored(lambda: cluster.node(far).state != objects.NODE_STATE_READY, "the other is down")
    assert near_s < 4 and 29 <= near_s + far_s < 32
    assert cluster.node(far).state_message == "no heartbeat for more than 30 s"


@pytest.mark.release
def test_a_leader_in_the_site_that_is_cut_off_restarts_its_own_task(cluster: Cluster, image: None) -> None:
    cluster.deploy(shop(web=service(deploy={"replicas": 3})))
    leader, tasks = cluster.wait_leader(), ids(cluster)
    cluster.links.partition([leader])
    leader.containerd.running()[0].kill(1)
    cluster.sleep(NOTICED_S + 5)
    assert Load(cluster, WEB, via=[leader]).failures == []
    cluster.make_whole()
    cluster.wait_serving(WEB, 3)
    assert ids(cluster) == tasks


def test_doctor_finds_voters_in_one_zone_or_far_apart(cluster: Cluster) -> None:
    def found() -> list[str]:
        findings = json.loads(cluster.fairway("doctor", "-o", "json", ok=False).stdout)["findings"]
        return [each["message"] for each in findings if each["check"] == "zones"]

    for host, zone in zip(cluster.hosts, "aab", strict=True):
        cluster.fairway("node", "label", host.name, f"zone={zone}")
    assert found() == ["zone a has 2 of 3 voters: without it, the other zones have no leader"]
    cluster.fairway("node", "label", "host-2", "zone=c")
    assert found() == []
    cluster.links.slow_down(cluster["host-3"], 0.08)
    (far,) = found()
    assert "and host-3 takes 1" in far
    cluster.links.heal()


@pytest.mark.release
@pytest.mark.parametrize("days", [-400, 1, 100])
def test_a_host_that_was_off_for_long_or_lost_its_clock_restarts_its_tasks(make_cluster: Make, days: int) -> None:
    """After 100 days its certificate has expired."""
    cluster, (host,) = two_sites(make_cluster, at_home=1)
    (cluster.folder / "token").write_text(SECRET)
    cluster.deploy(shop({"secrets": {"token": {"file": "token"}}}, web=service(deploy=AT_HOME, secrets=["token"])))
    tasks = ids(cluster)
    cut(cluster, [host])
    host.jump_clock(days * 86_400)
    for _ in range(3):
        reboot(cluster, host, 1)
        cluster.sleep(NOTICED_S)
        assert Load(cluster, WEB, via=[host]).failures == []
    if days < 0:
        host.jump_clock(-days * 86_400)
    else:
        cluster["host-1"].jump_clock(days * 86_400)
        reboot(cluster, cluster["host-1"], 1)  # so it renews its own certificate, as it would have in time
    cluster.make_whole()
    cluster.wait_serving(WEB, 1)
    assert ids(cluster) == tasks


@pytest.mark.release
def test_a_kept_task_outlasts_its_daemon_and_takes_updates_after_its_return(make_cluster: Make) -> None:
    cluster, (host, other) = two_sites(make_cluster)
    cluster.deploy(shop(web=web(cloud=0)))
    tasks, load = ids(cluster), Load(cluster, WEB, via=[host, other])
    cut(cluster, [host, other])
    host.kill_daemon()
    cluster.sleep(30)
    host.start_daemon()
    cluster.sleep(30)
    cluster.make_whole()
    cluster.wait_serving(WEB, 2)
    assert ids(cluster) == tasks and not any(task.status.host_restarts for task in cluster.tasks(WEB))
    cluster.deploy(shop(web=web(version=2, cloud=0)))
    assert [task.generation for task in cluster.serving(WEB)] == [2, 2]
    assert load.failures == []


@pytest.mark.release
def test_a_host_that_returns_from_a_power_cut_gets_one_new_task(make_cluster: Make) -> None:
    cluster, (host,) = two_sites(make_cluster, at_home=1)
    (cluster.folder / "token").write_text(SECRET)
    cluster.deploy(shop({"secrets": {"token": {"file": "token"}}}, web=service(deploy=AT_HOME, secrets=["token"])))
    reboot(cluster, host)
    cluster.sleep(5)
    assert len(cluster.tasks(WEB)) == 2
    (task,) = cluster.serving(WEB)
    copies = host.config.host.state_folder / "kept/tasks"
    assert [path.name for path in copies.iterdir()] == [task.meta.id]
    cluster.fairway("rm", "shop")
    cluster.poll(lambda: not list(copies.iterdir()), "the copy is removed", 10)


@pytest.mark.release
def test_stateful_slots_keep_their_zones_and_update_around_a_site(make_cluster: Make) -> None:
    cluster, home = two_sites(make_cluster, at_home=1)

    def app(version: int, **counts: int) -> str:
        own = KEEP | {"stateful": True, "replicas_per_zone": counts}
        return shop({"volumes": {"data": {}}}, db=service(own, volumes=["data:/data"], environment={"V": str(version)}))

    cluster.deploy(app(1, home=1))
    cluster.deploy(app(1, home=1, cloud=2))
    assert "would move db.1 from home to cloud" in cluster.deploy(app(1, cloud=2), ok=False).stderr
    cut(cluster, home)
    cluster.deploy(app(2, home=1, cloud=2))
    cluster.make_whole()
    cluster.wait_stored(lambda: [task.generation for task in cluster.serving(DB)] == [2] * 3, "all are updated")
