"""What follows from the registration of a stored kind: `inspect`, events, and that nothing sealed leaves the voters."""

from __future__ import annotations

import pytest

from daemon.monitoring.events.plan import events_of
from daemon.server.api.inspect import inspect
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.schema import KINDS, kind_of_table
from raft.transaction import TransactionBuilder
from spec.stored import STORED
from tests.daemon.cluster_model import ClusterModel


def test_a_registry_is_found_by_name_and_keeps_its_password() -> None:
    model = ClusterModel(1)
    for name in ("a.example", "b.example"):
        made = objects.Registry(meta=objects.Meta(id=name, name=name), user="ci", sealed_password=b"sealed")
        model.apply(TransactionBuilder().create(made))
    (event,) = events_of(model.batches[-1])
    assert (event.kind, event.action, event.subject) == ("registry", "created", "b.example")
    (found,) = inspect(model.store, control.InspectRequest(kind="registry", name="a.example")).registries
    assert (found.user, found.sealed_password) == ("ci", b"")
    assert len(inspect(model.store, control.InspectRequest(kind="registry")).registries) == 2


def test_a_removal_has_its_own_time() -> None:
    model = ClusterModel(1)
    model.apply(TransactionBuilder().create(objects.Registry(meta=objects.Meta(id="a", name="a.example"))))
    model.now_unix_ms += 5_000
    (registry,) = model.store.table(objects.Registry)
    model.apply(TransactionBuilder().delete(registry))
    assert [events_of(batch)[0].unix_ms for batch in model.batches[-2:]] == [
        model.now_unix_ms - 5_000,
        model.now_unix_ms,
    ]


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.table)
def test_every_sealed_field_is_declared_secret(kind: object) -> None:
    sealed = {field.name for field in kind.message.DESCRIPTOR.fields if "sealed" in field.name}  # type: ignore[attr-defined]
    assert sealed <= set(kind.secret)  # type: ignore[attr-defined]


def test_every_kind_that_operators_name_can_be_inspected() -> None:
    fields = control.InspectReply.DESCRIPTOR.fields_by_name
    for row in STORED:
        table = "task_files" if row.plural == "files" else row.plural
        kind = kind_of_table(table)
        assert kind is not None and fields[row.plural].message_type is kind.message.DESCRIPTOR
