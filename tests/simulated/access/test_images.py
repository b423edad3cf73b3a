"""Images and project files of tenants and of single apps."""

from __future__ import annotations

import gzip
import tarfile
from collections.abc import Callable, Iterator
from typing import Any

import grpc
import pytest

from cli.building import builders
from cli.building import images as building
from cli.shipping.packing import pack
from daemon.operations.backup.cluster.project_files import referenced_project_files
from daemon.workloads.images import plan as image_plan
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto import shipped_pb2 as shipped
from proto.control_pb2_grpc import LocalStub
from proto.formats.shipped_files import image_name
from tests.runtime import image_builder
from tests.simulated.access.accounts import Holder, add_account, add_tenant, grant
from tests.simulated.access.images import Registry, compose, deployed, load, member, names, refusal
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.images import write_archive

WEB = "docker.io/library/web:1"
MIB = 1 << 20
FILES = "pull_policy: never, volumes: ['./settings.ini:/etc/settings.ini:ro']"


@pytest.fixture
def cluster(single: Cluster) -> Cluster:
    return single


def ask(who: Holder, method: str, request: object) -> Any:
    return who.cluster.call(getattr(who.control(), method), request)


def held_everywhere(cluster: Cluster) -> bool:
    return all(len(image.node_ids) == len(cluster.hosts) for image in cluster.store.table(objects.Image))


def test_tenants_have_one_name_for_different_content_on_every_host(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    red, blue = member(cluster, "red"), member(cluster, "blue")
    cluster.load_image("web:1", "default")
    of_red, of_blue = load(red, "red"), load(blue, "blue")
    (shared,) = cluster.json("image", "ls")
    assert len({of_red, of_blue, shared["manifest_digest"]}) == 3
    assert (deployed(red), deployed(blue)) == (of_red, of_blue)
    cluster.wait_stored(lambda: held_everywhere(cluster), "every host has all three")
    for host in cluster.hosts:
        assert host.containerd.images.names[WEB].target.digest == shared["manifest_digest"]
    own = cluster.call(LocalStub(cluster.hosts[1].wires.local_channel()).ListOwnImages, control.ListImagesRequest())
    assert [(each.meta.name, each.meta.tenant) for each in own.images] == [(WEB, ""), (WEB, "blue"), (WEB, "red")]
    table = cluster.fairway("image", "ls", "--tenant", "*").stdout
    assert [line.split()[0] for line in table.splitlines()] == ["TENANT", "blue", "default", "red"]
    assert "web:1 (tenant red)" in cluster.fairway("df", "-v").stdout


def test_tag_rm_and_prune_in_one_tenant_leave_the_same_content_in_another(cluster: Cluster) -> None:
    red, blue = member(cluster, "red"), member(cluster, "blue")
    digest = load(red, "same")
    assert deployed(red) == load(blue, "same")
    load(blue, "other", "web:2")
    blue.fairway("image", "tag", "web:2", "web:3")
    assert blue.json("image", "inspect", "web:1")["services"] == []
    blue.fairway("image", "rm", digest)
    blue.fairway("image", "prune", "--older-than", "0")
    assert (names(red), names(blue)) == (["web:1"], [])
    load(blue, "other", f"web@{digest}")  # the name under which containerd keeps red's image
    store = cluster.hosts[0].containerd.images
    blue.fairway("image", "prune", "--older-than", "0")
    cluster.simulation.wait(lambda: len(store.names) == 1, "the host has removed blue's images", 200)
    assert deployed(red, "blog") == digest


def test_a_digest_of_another_tenant_cannot_be_used(cluster: Cluster) -> None:
    red, blue = member(cluster, "red"), member(cluster, "blue")
    digest = load(red, "red")
    cluster.load_image("tool:1")
    load(blue, "blue")
    for command in (("inspect", digest), ("tag", digest, "mine:1"), ("rm", f"web@{digest}")):
        assert "there is no image" in refusal(blue, "image", *command)
    init = "pull_policy: never, x-fairway: {init_tasks: [{image: 'tool:1', command: ['true']}]}"
    blue.deploy(compose("a", f"web@{digest}"), "--detach")
    blue.deploy(compose("b", more=init), "--detach")

    def waiting() -> int:
        return sum("is not in the cluster" in task.status.message for task in cluster.store.table(objects.Task))

    cluster.wait_stored(lambda: waiting() == 2, "both wait for an image")
    tool = load(blue, "its own", "tool:1")
    cluster.wait_serving("b/web", 1)
    assert [init.image_digest for init in cluster.serving("b/web")[0].spec.container.init_tasks] == [tool]


def test_an_archive_must_contain_the_layers_that_it_names(cluster: Cluster) -> None:
    red, blue = member(cluster, "red"), member(cluster, "blue")
    layers = [image_builder.layer({"private": (b"red", 0o644)}, {}, {})]
    path = cluster.folder / "image.tar"
    red.fairway("image", "load", str(image_builder.oci_layout(path, layers=layers)))
    assert "lacks" in refusal(
        blue, "image", "load", str(image_builder.oci_layout(path, layers=layers, damage="lacking"))
    )


def test_a_grant_for_one_app_does_not_change_what_another_deploys(cluster: Cluster) -> None:
    red = member(cluster, "red")
    shop, blog = (add_account(cluster, app, grant("developer", "red", app)) for app in ("shop", "blog"))
    first = load(red, "for all")
    assert deployed(shop) == first
    own = load(shop, "shop's")
    shop.fairway("image", "tag", "web:1", "postgres:16")
    assert (deployed(shop), deployed(blog, "blog"), names(blog)) == (own, first, ["web:1"])
    assert "lacks the right 'manage' in tenant red" in refusal(blog, "image", "rm", "--force", "web:1")
    assert blog.json("image", "prune", "--older-than", "0")["removed"] == []
    assert red.json("image", "inspect", "web:1")["image"]["app"] == "shop"

    latest = load(red, "for all again")
    assert deployed(shop) == latest
    shop.fairway("service", "rollback", "shop/web")
    assert cluster.serving("shop/web")[0].image_digest == own


def test_project_files_are_only_for_who_shipped_them(cluster: Cluster) -> None:
    red, blue = member(cluster, "red"), member(cluster, "blue")
    shop = add_account(cluster, "ci", grant("deployer", "red", "shop"))
    load(red, "1"), load(blue, "1")
    (cluster.folder / "settings.ini").write_text("password = hunter2\n")
    deployed(red, "blog", more=FILES)
    spec = cluster.service("blog/web").spec
    digest = spec.container.mounts[0].shipped.digest
    app = control.AppSpec(name="shop", services={"web": objects.ServiceSpec(replicas=1, container=spec.container)})
    for other in (blue, shop):
        assert ask(other, "CheckShipped", shipped.CheckShippedRequest(app="shop", digests=[digest])).missing == [digest]
        assert names(other, "-a") == ["web:1"]
        with pytest.raises(grpc.aio.AioRpcError, match="the cluster does not have"):
            ask(other, "DeployApp", control.DeployAppRequest(app=app))
    assert "is not in the cluster" in shop.deploy(compose(image=image_name(digest)), "--detach").stderr
    assert "reserved for project files" in refusal(red, "image", "tag", image_name(digest), "files:1")
    assert "reserved for project files" in refusal(blue, "image", "tag", "web:1", image_name(digest))
    deployed(shop, more=FILES)
    assert len(cluster.store.table(objects.Image).by("manifest", digest)) == 2
    assert referenced_project_files(cluster.store) == {digest: image_name(digest)}  # for a backup


def test_a_limited_caller_does_not_reach_the_package_of_an_upgrade(cluster: Cluster) -> None:
    (cluster.folder / "fairway.deb").write_bytes(b"!<arch>\n")
    packed = pack(cluster.folder / "fairway.deb", "fairway.deb")
    archive = cluster.folder / "files.tar"
    archive.write_bytes(b"".join(packed.archive()))
    packed.close()
    cluster.fairway("image", "load", str(archive))
    before = list(cluster.store.table(objects.Image))
    developer = add_account(cluster, "dora", grant("developer"))
    assert names(developer, "-a") == []
    assert "there is no image" in refusal(developer, "image", "rm", "--force", packed.digest)
    developer.fairway("image", "load", str(archive))
    developer.fairway("image", "rm", packed.digest)
    assert list(cluster.store.table(objects.Image)) == before
    cluster.fairway("image", "rm", packed.digest)
    developer.fairway("image", "load", str(archive))
    request = shipped.CheckShippedRequest(digests=[packed.digest])
    assert cluster.call(cluster.control().CheckShipped, request).missing == [packed.digest]


def test_a_deployer_of_one_app_builds_its_image(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    red, shop = member(cluster, "red"), add_account(cluster, "ci", grant("deployer", "red", "shop"))
    built = cluster.folder / "built.tar"
    monkeypatch.setattr(builders, "find", lambda *_: builders.Builder(builders.Kind.PODMAN, "podman"))
    monkeypatch.setattr(building, "build", lambda *_: Registry(built).manifest["config"]["digest"])
    monkeypatch.setattr(building, "_archive", lambda *_: iter([built.read_bytes()]))

    def build(who: Holder, app: str, version: str) -> str:
        write_archive(built, "localhost/built", version)
        who.deploy(compose(app, more="build: ., pull_policy: build"))
        return str(cluster.serving(f"{app}/web")[0].image_digest)

    first, second = build(red, "shop", "1"), build(shop, "shop", "2")
    assert first != second
    assert build(red, "blog", "2") == second  # unchanged, but so far only shop's
    assert build(shop, "shop", "1") == first
    assert deployed(red, "blog") == second


def test_a_viewer_sees_no_environment_values_of_an_image(cluster: Cluster) -> None:
    red, viewer = member(cluster, "red"), add_account(cluster, "vera", grant("viewer", "red"))
    layers, settings = [image_builder.layer({}, {}, {})], {"Env": ["KEY=hunter2"], "Cmd": ["serve"]}
    archive = image_builder.oci_layout(cluster.folder / "image.tar", "web:1", layers=layers, settings=settings)
    red.fairway("image", "load", str(archive))
    assert red.json("image", "inspect", "web:1")["config"]["config"] == settings
    assert viewer.json("image", "inspect", "web:1")["config"]["config"] == {"Env": ["KEY=(hidden)"], "Cmd": ["serve"]}


def test_a_tenant_keeps_its_images_when_it_is_isolated(cluster: Cluster) -> None:
    cluster.load_image("private:1", "not the tenant's")
    spec = objects.ServiceSpec(replicas=1, container=objects.ContainerSpec(image="web:1"))
    request = control.DeployAppRequest(app=control.AppSpec(name="shop", tenant="old", services={"web": spec}))
    admin = add_account(cluster, "ada", grant("admin"))
    digests = []
    for version in "12":
        digests.append(load(admin, version))
        ask(admin, "DeployApp", request)
        cluster.wait_stored(lambda: [each.image_digest for each in cluster.serving("shop/web")] == digests[-1:], "runs")
    assert "services of another app or tenant" in refusal(admin, "image", "rm", "web:1", "--tenant", "default")

    cluster.fairway("tenant", "create", "old")
    old = add_account(cluster, "olga", grant("developer", "old"))
    admin.fairway("image", "prune", "--older-than", "0")
    assert (names(admin), names(old)) == ([], ["web:1", f"web@{digests[0]}"])
    old.fairway("service", "rollback", "shop/web")
    assert cluster.serving("shop/web")[0].image_digest == digests[0]


def large_archive(cluster: Cluster, name: str, size_bytes: int) -> str:
    layer = image_builder.layer({name: (bytes(size_bytes), 0o644)}, {}, {})
    return str(image_builder.oci_layout(cluster.folder / f"{name}.tar", name, layers=[layer]))


def test_an_upload_ends_as_soon_as_it_passes_the_quota(cluster: Cluster) -> None:
    red = member(cluster, "red", quota=objects.Quota(image_bytes=MIB))
    sent = []

    def endless() -> Iterator[control.LoadImageRequest]:
        while True:
            sent.append(MIB // 2)
            assert sum(sent) < 32 * MIB
            yield control.LoadImageRequest(data=bytes(sent[-1]))

    with pytest.raises(grpc.aio.AioRpcError, match="does not fit into the quota of tenant red"):
        ask(red, "LoadImage", endless())
    zipped = cluster.folder / "zeros.tar.gz"
    zipped.write_bytes(gzip.compress(bytes(8 * MIB), 1))
    assert "does not fit into the quota" in refusal(red, "image", "load", str(zipped))
    assert not list((cluster.hosts[0].config.host.state_folder / "incoming").iterdir())


def test_a_full_quota_takes_another_name_and_a_replacement_but_no_more(cluster: Cluster) -> None:
    red = member(cluster, "red", quota=objects.Quota(image_bytes=2 * MIB))
    for size_bytes in (1_500_000, 1_500_000, 1_600_000):
        red.fairway("image", "load", large_archive(cluster, "a", size_bytes))
    red.fairway("image", "tag", "a", "b")
    blobs = set(cluster.hosts[0].containerd.images.blobs)
    assert "quota" in refusal(red, "image", "load", large_archive(cluster, "c", 600_000))
    assert set(cluster.hosts[0].containerd.images.blobs) == blobs


def test_limited_callers_fill_neither_the_disk_nor_the_store(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    red, system = member(cluster, "red"), cluster.hosts[0].kernel.system
    monkeypatch.setattr(image_plan, "NAMES_MAX", 1)
    load(red, "1")
    assert "can have 1 image names" in refusal(red, "image", "tag", "web:1", "web:2")
    system.disk_used_bytes = system.disk_bytes * 85 // 100 - MIB
    assert "disk has no room" in refusal(red, "image", "load", large_archive(cluster, "web", MIB))
    cluster.fairway("image", "load", large_archive(cluster, "web", MIB))


def test_a_tenant_that_is_limited_to_registries_loads_nothing_unless_local_is_one(cluster: Cluster) -> None:
    add_tenant(cluster, "red", registries=["ghcr.example/acme"])
    red = add_account(cluster, "rita", grant("developer", "red"))
    archive = str(write_archive(cluster.folder / "image.tar", "ghcr.example/acme/web:1"))
    assert "`fairway tenant update red --registry local`" in refusal(red, "image", "load", archive)
    cluster.fairway("tenant", "update", "red", "--registry", "local")
    assert load(red, "1") == deployed(red)


def test_content_in_use_stays_when_one_archive_replaces_all_its_names(cluster: Cluster) -> None:
    red = member(cluster, "red")
    first = load(red, "1")
    red.fairway("image", "tag", "web:1", "web:latest")
    deployed(red)
    path = image_builder.docker_save(cluster.folder / "both.tar", "web:1", layers=[image_builder.layer({}, {}, {})])
    with tarfile.open(path) as tar:
        members = {each.name: tar.extractfile(each).read() for each in tar if each.isfile()}
    members["manifest.json"] = members["manifest.json"].replace(b'"web:1"', b'"web:1", "web:latest"')
    red.fairway("image", "load", str(image_builder.write_tar(path, members)))
    assert names(red) == ["web:1", "web:latest", f"web@{first}"]
