"""What is sealed under the cluster key, and backups of it, across a rotation."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from daemon.access.revocations import revocation_key
from daemon.node.errors import Refused
from daemon.node.identity.authority import cluster_of
from daemon.node.identity.file_sealing import prepare_file
from daemon.node.identity.key_wrapping import unwrap
from daemon.node.identity.registry_sealing import sealed_password
from daemon.node.identity.sealing import SealBroken, new_key, unseal
from daemon.node.ids import new_id
from daemon.operations.rotation import resealing
from daemon.operations.rotation.exposed import SEALED
from daemon.operations.rotation.resealing import SEALED_KINDS
from proto import objects_pb2 as objects
from proto.rotation_pb2 import GetRotationRequest, Rotation
from tests.simulated.access.accounts import add_tenant, put
from tests.simulated.rotation.rotating import (
    PHASES,
    assert_all_current,
    identity_of,
    rotate,
    sealed_fields,
    start,
    wait_phase,
)
from tests.simulated.volumes import INTERVAL_S, replicated
from tests.simulated.world.cluster import Cluster

APP = """
name: site
services:
  web: {image: "static-web:1", init: true, secrets: [password]}
secrets:
  password: {file: password.txt}
"""


def secret_under(cluster: Cluster, key: bytes) -> objects.TaskFile:
    file = prepare_file(objects.FILE_KIND_SECRET, "default", "odd", b"x", cluster_of(cluster.store).meta.id, key)
    file.meta.id, file.version = new_id(), 1
    return file


def test_each_sealed_kind_has_a_remedy() -> None:
    assert SEALED.keys() == {kind.table for kind in SEALED_KINDS} - {"clusters"}


def test_everything_is_sealed_again_and_no_deploy_restarts_a_task(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resealing, "OBJECTS_AT_ONCE_MAX", 2)
    cluster = make_cluster(hosts=1)
    cluster.load_image()
    (cluster.folder / "password.txt").write_text("hunter2")
    cluster.deploy(APP)
    add_tenant(cluster, "shop")
    cluster.fairway("secret", "create", "token", "-", "--tenant", "shop", stdin="s3cret")
    old = identity_of(cluster.hosts[0])
    registry = objects.Registry(meta=objects.Meta(id=new_id(), name="registry.example", tenant="default"), user="ana")
    registry.sealed_password = sealed_password(old, "registry.example", b"pass")
    put(cluster, registry)
    before = {key: unseal(old.cluster_key, *value) for key, value in sealed_fields(cluster).items()}
    tasks, revocations = cluster.tasks("site/web"), revocation_key(cluster.store, old)
    start(cluster, ca=False)
    for phase in (*PHASES.values(), Rotation.PHASE_DONE):
        wait_phase(cluster, phase)
        cluster.sleep(0.1)
        cluster.deploy(APP, "--detach")
    assert [task.meta.id for task in cluster.tasks("site/web")] == [task.meta.id for task in tasks]
    events = cluster.fairway("events").stdout
    assert "rotating" in events and "rotated" in events and "removed" not in events
    new = identity_of(cluster.hosts[0])
    after = {key: unseal(new.cluster_key, *value) for key, value in sealed_fields(cluster).items()}
    assert after == before | {("clusters", new.cluster_id, "revocation_key_sealed"): revocations}
    for value in sealed_fields(cluster).values():
        with pytest.raises(SealBroken):
            unseal(old.cluster_key, *value)
    stored = b"".join(path.read_bytes() for path in (cluster.hosts[0].folder / "state" / "raft").rglob("*.sqlite*"))
    assert new.cluster_key not in stored

    def exposed() -> dict[str, list[str]]:
        reply = cluster.call(cluster.control().GetRotation, GetRotationRequest(exposed=True))
        return {each.kind: list(each.names) for each in reply.exposed}

    assert exposed()["secrets"] == ["shop/token", "site_password"]
    assert exposed()["registry logins"] == ["registry.example"]
    cluster.fairway("secret", "rotate", "token", "-", "--tenant", "shop", stdin="changed")
    assert exposed()["secrets"] == ["site_password"]
    with pytest.raises(Refused, match="replaced during this call"):
        put(cluster, secret_under(cluster, old.cluster_key))


def test_the_old_key_stays_while_something_cannot_be_sealed_again(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1)
    put(cluster, secret_under(cluster, new_key()))
    start(cluster)
    cluster.sleep(10)
    reply = cluster.call(cluster.control().GetRotation, GetRotationRequest())
    assert reply.rotation.phase == Rotation.PHASE_RENEW
    assert reply.waiting_for == ["odd in task_files: it opens with neither key; remove it or set it again"]
    cluster.fairway("secret", "rm", "odd")
    wait_phase(cluster)


@pytest.mark.parametrize("phase", PHASES)
def test_a_backup_from_any_phase_restores_and_the_rotation_goes_on(
    make_cluster: Callable[..., Cluster], passphrase: str, phase: str
) -> None:
    cluster = make_cluster(hosts=1)
    path = str(cluster.folder / "backup")
    cluster.fairway("secret", "create", "password", "-", stdin="hunter2")
    start(cluster)
    wait_phase(cluster, PHASES[phase])
    cluster.fairway("backup", "create", path, "--passphrase-file", passphrase)
    cluster.hosts[0].cut_power()
    fresh = cluster.new_host()
    cluster.sleep(1)
    cluster.fairway("restore", path, "--passphrase-file", passphrase, "--yes", host=fresh)
    wait_phase(cluster)
    assert_all_current(cluster, [fresh])
    assert "password" in cluster.fairway("secret", "ls", "--context", "simulated").stdout


@pytest.mark.release
def test_a_voter_with_a_later_key_follows_a_restored_cluster(cluster: Cluster, passphrase: str) -> None:
    path, (lost, *others) = str(cluster.folder / "backup"), cluster.hosts
    cluster.fairway("backup", "create", path, "--passphrase-file", passphrase)
    before = identity_of(lost).cluster_key
    rotate(cluster, ca=False)
    for host in cluster.hosts:
        host.cut_power()
    fresh = cluster.new_host()
    cluster.sleep(1)
    cluster.fairway("restore", path, "--passphrase-file", passphrase, "--yes", host=fresh)
    for node in fresh.raft.member.store.table(objects.Node):
        if node.meta.name != fresh.name:
            assert unwrap(node, identity_of(cluster[node.meta.name]).key) == before
    token = cluster.fairway("token", "create", "-q", host=fresh).stdout.strip()
    others[0].power_on()
    cluster.sleep(1)
    cluster.fairway("join", fresh.address, "--token", token, host=others[0])
    assert identity_of(others[0]).cluster_key == before


@pytest.mark.release
def test_a_volume_keeps_its_writer_and_its_copy(cluster: Cluster) -> None:
    data = replicated(cluster, cluster.followers()[0])
    rotate(cluster)
    rotated_unix_ms = cluster_of(cluster.store).rotation.phase_since_unix_ms
    cluster.wait_stored(lambda: data.volume.copies[0].taken_unix_ms > rotated_unix_ms, "it is copied", 2 * INTERVAL_S)
    assert data.writers() == 1
