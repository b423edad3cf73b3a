"""Which registries and addresses a tenant's pulls may go to. Nothing here opens a connection."""

from __future__ import annotations

import pytest

from daemon.node.errors import Refused
from daemon.workloads.images.allowed_registries import allows, repository_of
from daemon.workloads.images.internal_addresses import InternalAddresses
from daemon.workloads.images.plan import debug_image
from proto import objects_pb2 as objects
from raft.store import Store
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.workloads.images.images import digest


def store_with(*stored: objects.Image | objects.Registry | objects.Node, registries: tuple[str, ...] = ()) -> Store:
    model, builder = ClusterModel(), TransactionBuilder()
    red = objects.Tenant(meta=objects.Meta(id="red", name="red"), isolated=True, registries=registries)
    for each in (red, *stored):
        builder.create(each)
    model.apply(builder)
    return model.store


def meta(name: str, tenant: str = "") -> objects.Meta:
    return objects.Meta(id=f"{tenant}/{name}", name=name, tenant=tenant)


@pytest.mark.parametrize(
    ("entry", "allowed", "refused"),
    [
        ("gcr.io", "gcr.io/a/b GCR.io/a gcr.io:443/a", "gcr.io.example/a agcr.io/a gcr.io:5000/a example.com/gcr.io/a"),
        ("ghcr.io/acme", "ghcr.io/acme/web ghcr.io/acme:1", "ghcr.io/acme-labs/web ghcr.io/other/acme acme/web"),
        ("docker.io", "nginx bitnami/redis index.docker.io/a/b registry-1.docker.io/a/b", "docker.io.example/a"),
        ("docker.io/library", "nginx library/nginx docker.io/nginx", "bitnami/redis library-x/nginx"),
        ("r.example:5000", "r.example:5000/a", "r.example/a r.example:50001/a r.example:500/a"),
        ("local", "", "local/a local:5000/a localhost/a"),
    ],
)
def test_a_registry_covers_its_aliases_and_no_look_alikes(entry: str, allowed: str, refused: str) -> None:
    store = store_with(registries=(entry,))
    names = [*allowed.split(), *refused.split()]
    assert [name for name in names if allows(store, "red", repository_of(name))] == allowed.split()
    assert all(allows(store, "default", repository_of(name)) for name in names)


def test_a_debug_image_is_the_tenants_and_from_an_allowed_registry() -> None:
    store = store_with(
        objects.Image(meta=meta("r.example/good:1", "red"), manifest_digest=digest("a"), origin="r.example/good"),
        objects.Image(meta=meta("r.example/bad:1", "red"), manifest_digest=digest("b"), origin="bad.example/x"),
        objects.Image(meta=meta("r.example/shared:1"), manifest_digest=digest("c")),
        registries=("r.example",),
    )
    task = objects.Task(meta=meta("web.1", "red"), app="shop")
    assert debug_image(store, task, "r.example/good:1").manifest_digest == digest("a")
    for name, why in (("r.example/bad:1", "comes from bad.example/x"), (digest("c"), "there is no image")):
        with pytest.raises(Refused, match=why):
            debug_image(store, task, name)


def test_internal_addresses_are_refused_in_every_spelling_and_other_private_ones_are_not() -> None:
    node = objects.Node(meta=meta("other"), address="198.51.100.7", description={"addresses": ["2001:db8::7"]})
    store = store_with(node)
    network = next(iter(store.table(objects.Cluster))).network
    may_connect = InternalAddresses(store, "red").may_connect
    internal = "127.0.0.1 127.9.9.9 0.0.0.0 :: ::1 ::ffff:127.0.0.1 169.254.7.7 fe80::1%eth0 fd00:ec2::254 2001:db8::7"
    pools = [pool.partition("/")[0] for pool in (network.host_pool, network.vip_pool)]
    addresses = [*internal.split(), *pools, "198.51.100.7", "::ffff:198.51.100.7", "192.168.1.5", "203.0.113.9"]
    assert [each for each in addresses if may_connect("r.example", 443, each)] == ["192.168.1.5", "203.0.113.9"]


def test_a_listed_registry_may_be_internal_at_its_own_port_only() -> None:
    store = store_with(
        objects.Registry(meta=meta("localhost:5000"), insecure=True),
        objects.Registry(meta=meta("docker.io"), mirrors=["mirror.example/hub"]),
        objects.Registry(meta=meta("login.example", "red"), user="ana"),
        objects.Registry(meta=meta("blue.example", "blue"), allow_internal=True),
        registries=("granted.example/acme",),
    )
    may_connect = InternalAddresses(store, "red").may_connect
    allowed = [("localhost", 5000), ("mirror.example", 443), ("granted.example", 443)]
    others = [("localhost", 5001), ("localhost", 443), ("login.example", 443), ("blue.example", 443)]
    assert [each for each in (*allowed, *others) if may_connect(*each, "127.0.0.1")] == allowed
    assert not may_connect("mirror.example", 443, "169.254.169.254")
