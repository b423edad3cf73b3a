"""A revision is stored exactly as long as a task refers to it, and can be read for as long as such a task can."""

from __future__ import annotations

import pytest

from proto.objects_pb2 import Meta, Task, TaskRevision
from proto.rules.levels import ISOLATION_LEVEL
from proto.store_pb2 import TransactionResult
from raft import revisions
from raft import table as tables
from raft.revisions import SHARED
from raft.store import Store
from raft.transaction import TransactionBuilder


@pytest.fixture(autouse=True)
def _nothing_is_retired(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(revisions, "RETIRED_BYTES_MAX", 0)


def revision(identifier: str) -> TaskRevision:
    return TaskRevision(meta=Meta(id=identifier))


def task(identifier: str, revision_id: str) -> Task:
    return Task(meta=Meta(id=identifier), revision_id=revision_id)


def commit(store: Store, put: tuple = (), delete: tuple = ()) -> int:
    builder = TransactionBuilder()
    for each in put:
        builder.put(each)
    for each in delete:
        builder.delete(store.get(type(each), each.meta.id))
    return store.apply(builder.build("", "test", 1), store.revision + 1)[0].code


def stored(store: Store) -> set[str]:
    return set(store.table(TaskRevision).by_id())


@pytest.fixture
def store() -> Store:
    made = Store()
    assert commit(made, (task("a", "r1"), revision("r1"), task("b", "r1"))) == TransactionResult.OK
    return made


def test_a_revision_is_deleted_with_its_last_task(store: Store) -> None:
    commit(store, delete=(task("a", ""),))
    commit(store, (task("c", "r1"),), delete=(task("b", ""),))
    assert stored(store) == {"r1"}
    commit(store, (revision("r2"), task("c", "r2")))
    assert stored(store) == {"r2"} and "r1" not in SHARED
    commit(store, delete=(task("c", ""),))
    assert not stored(store) and "r2" not in SHARED


def test_a_revision_without_a_task_is_not_stored(store: Store) -> None:
    assert commit(store, (revision("r2"),)) == TransactionResult.OK
    assert stored(store) == {"r1"}


def test_no_transaction_leaves_a_task_without_its_revision(store: Store) -> None:
    assert commit(store, (task("c", "missing"),)) == TransactionResult.CONFLICT
    assert commit(store, delete=(revision("r1"), task("a", ""))) == TransactionResult.CONFLICT
    assert stored(store) == {"r1"} and set(store.table(Task).by_id()) == {"a", "b"}


def test_older_builds_stop_before_a_revision() -> None:
    assert TransactionBuilder().create(revision("r")).build("", "test", 1).feature_level == ISOLATION_LEVEL


def test_a_rehearsal_leaves_the_revisions_as_they_were(store: Store) -> None:
    builder = TransactionBuilder().put(revision("r2")).put(task("a", "r2")).put(task("b", "r2"))
    transaction = builder.build("", "test", 1)
    del builder
    with store.rehearsal() as rehearse:
        assert rehearse(transaction, 9)
        assert stored(store) == {"r2"} and "r2" in SHARED
    del rehearse
    assert stored(store) == {"r1"} and "r1" in SHARED and "r2" not in SHARED


def test_a_store_that_takes_over_a_snapshot_holds_its_revisions(store: Store) -> None:
    other = Store()
    other.restore(store.objects(), (), store.revision)
    commit(store, delete=(task("a", ""), task("b", "")))
    assert "r1" in SHARED


def test_a_watcher_that_is_behind_can_read_a_deleted_revision(store: Store) -> None:
    batches = store.watch()
    commit(store, delete=(task("a", ""), task("b", "")))
    assert "r1" in SHARED
    batches.take()
    assert "r1" not in SHARED


def test_so_can_a_follower_of_the_tasks_until_it_asks_again(store: Store) -> None:
    changed = store.table(Task).follow()
    commit(store, delete=(task("a", ""), task("b", "")))
    assert set(changed.take()) == {"a", "b"} and "r1" in SHARED
    changed.take()
    assert "r1" not in SHARED


def test_a_follower_that_never_asks_holds_a_bounded_amount(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables, "HELD_BYTES_MAX", 0)
    changed = store.table(Task).follow()
    commit(store, delete=(task("a", ""), task("b", "")))
    assert changed.lost and "r1" not in SHARED
