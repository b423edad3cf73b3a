"""The quota of stored bytes is cheap to check, and waits for the feature level that enforces it."""

from __future__ import annotations

from unittest.mock import patch

from daemon.access.tenants.lifecycle import plan_create_tenant
from daemon.state import stored_bytes as counting
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.rules.levels import ISOLATION_LEVEL, SITES_LEVEL
from proto.tenants_api_pb2 import SetTenantRequest
from raft.transaction import TransactionBuilder
from tests.daemon.leader.distribution.fleet import model_of
from tests.daemon.plans import run_plan


def test_counting_reads_only_the_objects_that_have_changed() -> None:
    model, builder = model_of(0), TransactionBuilder()
    for number in range(200):
        builder.create(objects.Policy(meta=objects.Meta(id=f"p{number}", name=f"p{number}", tenant="red")))
    model.apply(builder)
    before, removed = counting.stored_bytes(model.store, "red"), model.store.get(objects.Policy, "p7")
    model.apply(TransactionBuilder().delete(removed))
    with patch.object(counting, "tenant_of", wraps=counting.tenant_of) as read:
        assert counting.stored_bytes(model.store, "red") == before - removed.ByteSize()
    assert read.call_count == 1


def test_a_cluster_that_is_being_upgraded_stores_no_such_quota() -> None:
    model = model_of(0, level=SITES_LEVEL)
    request = SetTenantRequest(name="red")
    reply, _ = run_plan(plan_create_tenant, Draft(model.store, 0, model.new_id), request, "test")
    assert not reply.tenant.tenant.quota.HasField("store_bytes")
    request.set.quota.store_bytes = 1 << 20
    _, builder = run_plan(plan_create_tenant, Draft(model.store, 0, model.new_id), request, "test")
    assert builder.build("", "test", 0).feature_level == ISOLATION_LEVEL
