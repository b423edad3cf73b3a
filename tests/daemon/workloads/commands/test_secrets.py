"""The limit on a tenant's secrets and configs, and what it costs to check it."""

from __future__ import annotations

import pytest

from daemon.node.errors import Refused
from daemon.state.draft import Draft
from daemon.workloads.commands import secrets
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel
from tests.work import counted


def create(model: ClusterModel, name: str, tenant: str = "default") -> int:
    """Creates a config, and returns the lines of Python that its plan took."""
    file = objects.TaskFile(meta=objects.Meta(name=name, tenant=tenant), kind=objects.FILE_KIND_CONFIG)
    draft = Draft(model.store, model.now_unix_ms, model.new_id)
    with counted() as work:
        secrets.plan_create_file(draft, file, control.CreateFileRequest())
    model.apply(draft.builder())
    return work.lines


def test_a_new_config_costs_the_same_beside_many_others() -> None:
    model = ClusterModel()
    lines = [create(model, f"config-{number}") for number in range(100)]
    assert lines[-1] == lines[2]


def test_each_tenant_has_its_own_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(secrets, "FILES_MAX", 2)
    model = ClusterModel()
    model.apply(TransactionBuilder().create(objects.Tenant(meta=objects.Meta(id=model.new_id(), name="shop"))))
    for name, tenant in (("a", "default"), ("a", "shop"), ("b", "default"), ("b", "shop")):
        create(model, name, tenant)
    with pytest.raises(Refused, match="tenant shop has 2 versions"):
        create(model, "c", "shop")
