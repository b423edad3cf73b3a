"""A new tenant gets a memory limit in a strict cluster, and a warning where it has none."""

from __future__ import annotations

from copy import deepcopy

import pytest

from daemon.node.identity.authority import cluster_of
from proto import objects_pb2 as objects
from tests.simulated.access.accounts import put
from tests.simulated.tenants.teams import app, tasks_of, team
from tests.simulated.world.cluster import Cluster

MIB, GIB = 1 << 20, 1 << 30
WARNING = "has no memory limit"


@pytest.fixture
def strict(cluster: Cluster) -> Cluster:
    settings = deepcopy(cluster_of(cluster.store))
    settings.strict = True
    put(cluster, settings)
    return cluster


def create(cluster: Cluster, name: str, *options: str) -> tuple[int | None, int, str]:
    """Returns the tenant's limit, the default of its tasks, and the warnings."""
    warnings = cluster.fairway("tenant", "create", name, *options).stderr
    tenant = cluster.store.table(objects.Tenant).unique("name", name)
    limit = tenant.quota.memory_limit_bytes if tenant.quota.HasField("memory_limit_bytes") else None
    return limit, tenant.memory_limit_default_bytes, warnings


def test_a_tenant_without_a_limit_is_warned_of(cluster: Cluster) -> None:
    limit, default, warnings = create(cluster, "red")
    assert (limit, default) == (None, 0) and WARNING in warnings
    assert WARNING in create(cluster, "blue", "--default-memory", "64m")[2]
    assert create(cluster, "green", "--memory-limit", "1g", "--default-memory", "64m") == (GIB, 64 * MIB, "")


def test_a_strict_cluster_sets_what_the_admin_has_not(strict: Cluster) -> None:
    half = strict.node(strict.hosts[0]).description.memory_bytes // 2
    limit, default, warnings = create(strict, "red")
    assert (limit, default) == (half, 512 * MIB)
    assert "--default-memory 512" in warnings and WARNING not in warnings
    assert create(strict, "small", "--memory-limit", "256m")[:2] == (256 * MIB, 256 * MIB)
    assert create(strict, "large", "--memory", "900g", "--default-memory", "1g")[:2] == (900 * GIB, GIB)
    limit, default, warnings = create(strict, "free", "--memory-limit", "none")
    assert (limit, default) == (None, 0) and WARNING in warnings


def test_services_without_limits_deploy_with_the_default(strict: Cluster) -> None:
    team(strict, "red").deploy(app("scale: 2"))
    assert [task.spec.resources.memory_limit_bytes for task in tasks_of(strict, "red")] == [512 * MIB] * 2


def test_a_tenant_that_has_services_already_is_only_warned_of(strict: Cluster) -> None:
    strict.load_image("web:1")
    strict.fairway("quota", "set", "old", "--tasks", "5")
    strict.deploy(app(), "--tenant", "old")
    limit, default, warnings = create(strict, "old")
    assert (limit, default) == (None, 0) and WARNING in warnings
