"""A host whose identity is damaged."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from proto import objects_pb2 as objects
from tests.damage import DAMAGES, overwrite, remove
from tests.simulated.judge.record import Rule
from tests.simulated.repair.notes import deploy_notes, follow_status, own_status, reboot, set_aside, wait_whole
from tests.simulated.stretched import HOME, NAT, form, relay_of
from tests.simulated.volumes import compose, replicated
from tests.simulated.world.cluster import Cluster


@pytest.mark.parametrize("name", ["node.key", "cluster.key"])
def test_the_only_host_needs_no_backup_for_one_damaged_key(single: Cluster, name: str) -> None:
    data = deploy_notes(single)
    host, before = data.home, data.records()
    path = host.config.identity_folder / name
    sound = path.read_bytes()
    reboot(single, lambda _: overwrite(path), host)
    wait_whole(single, data, before)
    (kept,) = set_aside(host, "identity")
    assert path.read_bytes() == sound != (kept / name).read_bytes()


@pytest.mark.parametrize("damage", DAMAGES)
def test_a_worker_gets_back_its_node_while_its_containers_run(
    make_cluster: Callable[..., Cluster], damage: str
) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    host = cluster.hosts[1]
    data = deploy_notes(cluster, host)
    cluster.deploy(compose("notes", {"data": {}}, init=False, stop_grace_period="8s"))  # it ignores SIGTERM
    cluster.fairway("node", "label", host.name, "disk=fast")
    before, old = data.records(), cluster.node(host)
    cluster.judge.waive(Rule.WITHDRAWAL)  # the cluster gives up the task, as that of a removed host
    host.kill_daemon()
    DAMAGES[damage](host.config.identity_folder)
    host.start_daemon()
    cluster.sleep(1)
    assert "fairway init" not in cluster.fairway("status", host=host).stdout
    assert "token create --replace host-2" in cluster.fairway("doctor", host=host, ok=False).stdout
    follow_status(cluster, host)
    cluster.sleep(15)
    wait_whole(cluster, data, before)
    new = cluster.node(host)
    assert new.meta.id != old.meta.id and len(cluster.store.table(objects.Node)) == 2
    assert (new.role, new.meta.labels, new.network.ordinal) == (old.role, old.meta.labels, old.network.ordinal)
    assert data.writers() == 3


def test_copies_and_leases_stay_with_a_host_that_has_a_new_key(cluster: Cluster) -> None:
    data = replicated(cluster, cluster.followers()[0])
    home, (second,), before = data.home, data.copies, data.records()
    reboot(cluster, lambda host: remove(host.config.identity_folder), second)
    follow_status(cluster, second)
    cluster.wait_steady()
    assert (data.home, data.copies) == (home, [second])
    data.move(second)
    assert data.records()[: len(before)] == before


def test_the_relay_between_sites_gets_back_its_node(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=0)
    host, other, *_ = form(cluster, [("a", NAT), ("b", NAT), ("c", NAT)], [("home", HOME)])
    data = deploy_notes(cluster, host)
    before, old = data.records(), cluster.node(host)
    assert relay_of(cluster) is host
    reboot(cluster, lambda _: remove(host.config.identity_folder), host)
    cluster.sleep(5)
    token = cluster.fairway("token", "create", "--replace", host.name, "-q", host=other).stdout.strip()
    cluster.fairway("join", other.site.outside_address, "--token", token, host=host)
    wait_whole(cluster, data, before)
    assert (cluster.node(host).public_address, cluster.node(host).meta.labels) == (old.public_address, old.meta.labels)


def test_only_a_token_for_that_node_takes_its_place(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    voter, worker = cluster.hosts
    node_id, other = cluster.node(worker).meta.id, cluster.new_host()
    cluster.sleep(1)
    plain = cluster.fairway("token", "create", "--role", "worker", "-q").stdout.strip()
    special = cluster.fairway("token", "create", "--replace", worker.name, "-q").stdout.strip()
    refused = cluster.fairway("join", voter.address, "--token", special, host=other, ok=False)
    assert refused.returncode == 1 and "host-2 is up" in refused.stderr
    reboot(cluster, lambda host: remove(host.config.identity_folder), worker)
    cluster.sleep(30)
    refused = cluster.fairway("join", voter.address, "--token", plain, host=worker, ok=False)
    assert refused.returncode == 1 and "`fairway host token create --replace host-2`" in refused.stderr
    assert cluster.node(worker).meta.id == node_id
    cluster.fairway("join", voter.address, "--token", special, host=worker)
    assert cluster.fairway("join", voter.address, "--token", special, host=other, ok=False).returncode == 1


def test_init_deletes_no_state_of_a_host_that_has_lost_its_identity(single: Cluster) -> None:
    deploy_notes(single)
    (host,) = single.hosts
    reboot(single, lambda _: overwrite(host.config.identity_folder), host)
    refused = single.fairway("init", "--address", host.address, ok=False)
    assert refused.returncode == 1 and "`fairway cluster restore BACKUP" in refused.stderr
    single.fairway("leave", "--force")
    assert not own_status(single, host)["message"]
    assert set_aside(host, "identity") and (set_aside(host, "raft")[0] / "cluster.sqlite").exists()
    single.forget_history()
    single.fairway("init", "--address", host.address)
    single.wait_steady()
