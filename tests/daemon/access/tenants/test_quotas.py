"""What a tenant cannot take by way of objects that count as little or nothing."""

from __future__ import annotations

import pytest

from daemon.node.errors import Refused
from daemon.state.quota import disk_bytes
from proto import objects_pb2 as objects
from tests.daemon.access.tenants.shared_cluster import SharedCluster
from tests.spec.reading import read

GIB = 1 << 30


def shop(size: str = "", stateful: bool = False, **keys: object):
    web = {"image": "web:1", **keys, **({"x-fairway": {"stateful": {"order": "unordered"}}} if stateful else {})}
    volumes = {"data": {"driver": "image", "x-fairway": {"size": size}}} if size else {}
    if size:
        web["volumes"] = [{"type": "volume", "source": "data", "target": "/data"}]
    app, problems = read({"name": "shop", "services": {"web": web}, "volumes": volumes})
    assert not problems
    return app


def test_the_volume_of_a_stateful_service_counts_before_it_has_tasks():
    model = SharedCluster()
    model.put_tenant("red", quota=objects.Quota(disk_bytes=2 * GIB))
    with pytest.raises(Refused, match="--disk 102400M"):
        model.deploy_as("red", shop("100g", stateful=True, scale=0))
    model.deploy_as("red", shop("2g", stateful=True, scale=0))


def test_a_volume_counts_again_when_its_service_is_no_longer_stateful():
    model = SharedCluster()
    model.put_tenant("red", quota=objects.Quota(disk_bytes=GIB))
    model.deploy_as("red", shop("1g", stateful=True))
    model.plan()
    assert {each.meta.name for each in model.store.table(objects.Volume)} == {"data", "data.1"}
    with pytest.raises(Refused, match="--disk 2048M"):
        model.deploy_as("red", shop("1g"))


@pytest.mark.parametrize(("driver", "count"), [("image", 1), ("csi", 3)])
def test_snapshots_count_where_they_take_room_outside_their_volume(driver, count):
    volume = objects.Volume(storage={"driver": driver, "size_bytes": GIB}, snapshots=[{"name": "a"}, {"name": "b"}])
    assert disk_bytes([volume], ()) == count * GIB


def test_tasks_that_the_quota_would_keep_pending_are_bounded():
    model = SharedCluster()
    model.put_tenant("red", quota=objects.Quota(tasks=10))
    with pytest.raises(Refused, match="ask for 10000 tasks"):
        model.deploy_as("red", shop(scale=10_000))
    model.deploy_as("red", shop(scale=1010))
    model.put_tenant("red", quota=objects.Quota(tasks=1))
    model.deploy_as("red", shop(scale=1005))


@pytest.mark.parametrize(
    ("keys", "problem"),
    [
        ({"cpu_shares": 262_144}, "for cpu_shares above 1024"),
        ({"cpu_shares": 512}, ""),
        ({"mem_limit": "64m", "memswap_limit": -1}, "for more swap than memory"),
        ({"mem_limit": "64m", "memswap_limit": "1g"}, "for more swap than memory"),
        ({"mem_limit": "64m", "memswap_limit": "128m"}, ""),
    ],
)
def test_an_isolated_tenant_takes_no_larger_share_of_a_host(keys, problem):
    model = SharedCluster()
    model.deploy_as("default", shop(**keys))
    if problem:
        with pytest.raises(Refused, match=problem):
            model.deploy_as("red", shop(**keys))
    else:
        model.deploy_as("red", shop(**keys))
