"""What is derived from a table always equals a walk through it, and costs what has changed."""

from __future__ import annotations

import random

import pytest

from proto import objects_pb2 as objects
from raft import table as tables
from raft.store import Store
from raft.transaction import TransactionBuilder
from raft.view import StoreView

Task = objects.Task


def odd(task: Task) -> bool:
    return task.slot % 2 == 1


def networks(task: Task) -> list[str]:
    return list(task.networks)


def slot(task: Task) -> str:
    return str(task.slot)


def written(store: Store, draw: random.Random) -> TransactionBuilder:
    builder = TransactionBuilder()
    for number in draw.sample(range(30), draw.randint(1, 6)):
        stored = store.get(Task, f"t{number}")
        if stored is not None and draw.random() < 0.4:
            builder.delete(stored)
        else:
            names = draw.choices("abc", k=draw.randint(0, 3))
            builder.put(Task(meta=objects.Meta(id=f"t{number}"), slot=draw.randint(1, 4), networks=names))
    return builder


def check(store: Store) -> None:
    table = store.table(Task)
    assert table.where(odd) == list(filter(odd, table))
    assert table.grouped(networks, "a") == [task for task in table if "a" in task.networks]
    assert set(table.group_keys(networks)) == {name for task in table for name in task.networks}
    in_order = sorted(table, key=lambda task: (task.slot, task.meta.id))
    assert list(table.after(slot, "1")) == [task for task in in_order if task.slot > 1]
    assert table.by_id() == {task.meta.id: task for task in table}


@pytest.mark.parametrize("seed", range(4))
def test_it_equals_a_walk_through_rehearsals_snapshots_and_neglect(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables, "PARSED_MAX", 3)
    monkeypatch.setattr(tables, "NOTED_MAX", 10)
    store, draw = Store(), random.Random(seed)
    for revision in range(1, 200):
        transaction = written(store, draw).build("", "test", 0)
        if draw.random() < 0.2:
            with store.rehearsal() as rehearse:
                assert rehearse(transaction, revision)
                check(store)
        else:
            store.apply(transaction, revision)
        if draw.random() < 0.03:
            store.restore(list(store.objects()), [], revision)
        if draw.random() < 0.2:
            check(store)
            check(StoreView(store, lambda task: task if task.slot < 3 else None))


def test_only_what_has_changed_is_looked_at_again() -> None:
    store, seen = Store(), list[str]()

    def noting(task: Task) -> bool:
        seen.append(task.meta.id)
        return False

    for revision, name in enumerate("abca", 1):
        store.apply(TransactionBuilder().put(Task(meta=objects.Meta(id=name))).build("", "test", 0), revision)
        store.table(Task).where(noting)
    assert seen == [*"abca"]
