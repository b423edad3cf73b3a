"""A deploy seals what it adds to a service, and keeps the service's revisions under one key."""

from __future__ import annotations

from unittest import mock

from daemon.node.identity import variable_sealing
from daemon.node.identity.sealing import new_key
from daemon.node.identity.variable_sealing import VariableCipher
from daemon.state.draft import Draft
from daemon.workloads.deploy.plan import plan_deploy
from proto import objects_pb2 as objects
from tests.daemon.cluster_model import ClusterModel, app_spec, service_spec
from tests.daemon.plans import run_plan

OLD, NEW = new_key(), new_key()


def deploy(model: ClusterModel, key: bytes, value: str) -> objects.Service:
    spec = service_spec(0)
    spec.container.environment["PASSWORD"] = f"secret-{value}"
    draft = Draft(model.store, model.now_unix_ms, model.new_id)
    model.apply(run_plan(plan_deploy, draft, app_spec(web=spec), cipher=VariableCipher(key))[1])
    (service,) = model.store.table(objects.Service)
    assert b"secret-" not in service.SerializeToString()
    return service


def values(service: objects.Service, key: bytes) -> list[str]:
    opened = VariableCipher(key).opened(service)
    return [each.spec.container.environment["PASSWORD"][-1:] for each in (*opened.revisions, opened)]


def test_a_deploy_does_not_open_the_revisions() -> None:
    model = ClusterModel(1)
    for value in "abcd":
        deploy(model, OLD + OLD, value)
    with mock.patch.object(variable_sealing, "unseal", wraps=variable_sealing.unseal) as unseal:
        service = deploy(model, OLD + OLD, "e")
    assert (unseal.call_count, values(service, OLD)) == (1, [*"abcde"])


def test_a_deploy_during_a_rotation_puts_all_revisions_under_the_new_key() -> None:
    model = ClusterModel(1)
    for value in "ab":
        deploy(model, OLD, value)
    assert values(deploy(model, NEW + OLD, "c"), NEW) == [*"abc"]
