"""Images on demand, pools that grow, lists in pages, and reads on followers. A few hosts stand for many."""

from __future__ import annotations

from collections.abc import Callable
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from connection.failure import EXIT_USAGE
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from tests.simulated import at_size
from tests.simulated.site import APP, WEB, deploy_site
from tests.simulated.world.cluster import Cluster


def holders(cluster: Cluster, tag: str) -> set[str]:
    (image,) = (each for each in cluster.store.table(objects.Image) if each.meta.name.endswith(tag))
    return {cluster.store.get(objects.Node, node_id).meta.name for node_id in image.node_ids}


def test_images_go_ahead_only_to_voters_and_to_hosts_with_tasks_to_update(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("daemon.state.images.PREFETCH_HOSTS_MAX", 3)
    monkeypatch.setattr("daemon.leader.distribution.host_state.HOLDERS_SENT_MAX", 1)
    cluster = make_cluster(hosts=1, workers=4)
    cluster.fairway("node", "cordon", "host-1")
    cluster.load_image()
    cluster.load_image("other:2", "2")
    app = APP.format(round=1, replicas="2, update_config: {order: stop-first}")
    cluster.deploy(app)
    running_on = {cluster.host_of(task).name for task in cluster.serving(WEB)}
    assert (holders(cluster, ":1"), holders(cluster, ":2")) == ({"host-1", *running_on}, {"host-1"})

    def nothing_stops_before_its_host_has_the_image(*_: object) -> None:
        stopped = (task for task in cluster.tasks(WEB) if task.desired != objects.DESIRED_STATE_RUNNING)
        too_early.extend(task for task in stopped if cluster.host_of(task).name not in holders(cluster, ":2"))

    too_early: list[objects.Task] = []
    cluster.on_commit.append(nothing_stops_before_its_host_has_the_image)
    began_s = cluster.simulation.now_s
    cluster.deploy(app.replace("static-web:1", "other:2"))
    assert not too_early and cluster.simulation.now_s - began_s < 60
    assert holders(cluster, ":2") == {"host-1", *running_on}

    idle = next(host for host in cluster.hosts[1:] if host.name not in running_on)
    cluster.fairway("node", "label", idle.name, "images=all")
    cluster.wait_stored(lambda: idle.name in holders(cluster, ":1") & holders(cluster, ":2"), "it has both", 5)
    assert [len(image.node_ids) for image in idle.daemon.parts.agent.view.images] == [1, 1]


def test_a_host_joins_a_full_cluster_once_its_pool_has_grown(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "daemon.node.identity.address_pools.CANDIDATES", [(IPv4Network("10.9.0.0/23"), IPv4Network("10.9.2.0/24"))]
    )
    cluster = make_cluster(hosts=1)
    first, token = cluster.hosts[0], cluster.json("token", "create", "--role", "worker")["text"]
    deploy_site(cluster)
    second = cluster.new_host()
    cluster.sleep(1)
    join = ("join", first.address, "--token", token)
    assert "fairway network grow --address-pool 10.9.0.0/22" in cluster.fairway(*join, host=second, ok=False).stderr
    assert "enough for 2 hosts" in cluster.fairway("net", "grow", "--address-pool", "10.9.0.0/22").stdout
    cluster.fairway(*join, host=second)
    cluster.wait_steady()
    cluster.fairway("scale", f"{WEB}=8")
    cluster.wait_serving(WEB, 8)
    assert cluster.node(second).network.block == "10.9.3.0/24"
    assert any(task.address.startswith("10.9.3.") for task in cluster.serving(WEB))
    second.cut_power()
    assert "host-2 are not known" in cluster.fairway("net", "grow", "--address-pool", "10.9.0.0/21", ok=False).stderr
    cluster.make_whole()


def test_lists_are_the_same_in_pages_and_can_be_summarised(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    deploy_site(cluster)
    cluster.deploy(
        APP.format(round=1, replicas="2, placement: {constraints: [node.labels.a==b]}").replace("site", "stuck"), "-d"
    )
    cluster.sleep(1)
    lists = [("ps",), ("ps", "site"), ("ps", "site/web", "-a"), ("ps", "--node", "host-2"), ("node", "ls")]
    whole = [cluster.fairway(*each, "-q").stdout for each in lists]
    for size in (1, 2, 3):
        monkeypatch.setattr("cli.commands.apps.TASKS_PER_PAGE", size)
        monkeypatch.setattr("cli.commands.nodes.NODES_PER_PAGE", size)
        assert [cluster.fairway(*each, "-q").stdout for each in lists] == whole
    assert cluster.fairway("ps", "site").stdout.count(" host-") == 6
    page = cluster.call(cluster.control().ListTasks, control.ListTasksRequest(limit=5))
    assert len(page.tasks) == 5 and page.next
    rest = cluster.call(cluster.control().ListTasks, control.ListTasksRequest(after=page.next))
    assert len(rest.tasks) == 3 and not rest.next and all(task.meta.id > page.next for task in rest.tasks)

    summary = cluster.fairway("ps", "--summary").stdout
    assert (
        "8 tasks of 2 services: 6 running, 2 pending" in summary and "stuck/web" in summary and "site/" not in summary
    )
    cluster.fairway("node", "cordon", "host-3")
    assert "3 hosts: 2 ready, 1 ready and cordoned" in cluster.fairway("node", "ls", "--summary").stdout
    assert cluster.fairway("ps", "--summary", "-q", ok=False).returncode == EXIT_USAGE
    cluster.fairway("rm", "stuck")

    monkeypatch.setattr("cli.commands.doctor.HOSTS_MAX", 2)
    monkeypatch.setattr("daemon.monitoring.doctor.cluster_check.KEPT_CHANNELS_MAX", 2)
    assert "2 hosts answered.\n1 more were judged" in cluster.fairway("doctor", ok=False).stdout
    assert "3 hosts answered." in cluster.fairway("doctor", "--all-hosts", ok=False).stdout


def test_a_follower_answers_reads_with_all_that_was_committed(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    deploy_site(cluster)
    leader, follower = cluster.leader(), cluster.followers()[0]
    cluster.links.slow_down(follower, 0.1)
    forwarder, passed_on = follower.daemon.parts.link.forwarder, set()
    redirect = forwarder.redirect
    monkeypatch.setattr(
        forwarder, "redirect", lambda method, *rest: passed_on.add(method.descriptor.name) or redirect(method, *rest)
    )
    for replicas in (7, 8, 9):
        cluster.deploy(APP.format(round=1, replicas=replicas), "-d", host=leader)
        reply = cluster.call(cluster.control(follower).ListServices, control.ListServicesRequest())
        assert reply.services[0].service.spec.replicas == replicas
    for command in (("ls",), ("ps",), ("image", "ls"), ("route", "ls"), ("alert", "ls"), ("net", "policy", "ls")):
        cluster.fairway(*command, host=follower)
    assert passed_on <= {"GetCluster"}
    cluster.links.heal()
    cluster.links.partition([follower])
    assert "no leader" in cluster.fairway("ps", host=follower, ok=False).stderr
    cluster.make_whole()


@pytest.mark.release
def test_the_benchmark_of_large_clusters_runs_in_the_simulated_cluster(tmp_path: Path) -> None:
    rows = at_size.measure(10, tmp_path)
    started = {name: row["tasks_started"] for name, row in rows.items()}
    assert started.pop("loss") > 0
    assert started == {"fill": 100, "idle": 0, "restart": 1, "deploy": 100, "join": 0, "leader": 0}
    assert (rows["idle"]["commits"], rows["idle"]["instructions"]) == (0, 0)
    assert rows["fill"]["leader_s"] > 0
