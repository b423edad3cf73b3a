"""What a host knows: complete states, changes, withdrawal, merging, and the copy on disk."""

from __future__ import annotations

from daemon.node.host.view import HostView
from proto import objects_pb2 as objects
from proto.host_pb2 import HostItem, HostState


def task_item(task_id: str) -> HostItem:
    return HostItem(key=f"task/{task_id}", task=objects.Task(meta=objects.Meta(id=task_id)))


def endpoint_item(task_id: str, ready: bool) -> HostItem:
    return HostItem(key=f"endpoint/{task_id}", endpoint=objects.Endpoint(task_id=task_id, ready=ready))


def test_a_complete_state_replaces_and_a_change_adds() -> None:
    view = HostView()
    assert view.apply(HostState(complete=True, revision=5, put=[task_item("a"), task_item("b")])) == {"task"}
    assert view.apply(HostState(revision=6, put=[task_item("c")], removed_keys=["task/a"])) == {"task"}
    assert [task.meta.id for task in view.tasks] == ["b", "c"]
    assert view.apply(HostState(complete=True, revision=2)) == {"task"}
    assert (view.tasks, view.revision, view.complete) == ([], 2, True)


def test_a_task_is_withdrawn_from_the_revision_without_a_ready_endpoint() -> None:
    view = HostView()
    view.apply(HostState(complete=True, revision=5, put=[task_item("a"), endpoint_item("a", True)]))
    assert view.withdrawn_at("a") is None
    view.apply(HostState(revision=8, put=[endpoint_item("a", False)]))
    view.apply(HostState(revision=9, put=[task_item("b")]))
    assert view.withdrawn_at("a") == 8
    view.apply(HostState(revision=10, put=[endpoint_item("a", True)]))
    assert view.withdrawn_at("a") is None


def test_a_task_that_was_ready_for_a_moment_is_withdrawn_from_the_end_of_it() -> None:
    """Another host may have been told in between, and sends to it until it stands at the later revision."""
    not_ready = endpoint_item("a", False)
    for later in (HostState(revision=9, put=[not_ready]), HostState(revision=9, removed_keys=["endpoint/a"])):
        view = HostView()
        view.apply(HostState(complete=True, revision=5, put=[task_item("a")]))
        view.apply(later)  # merged with the change that made it ready
        assert view.withdrawn_at("a") == 9
    view.apply(HostState(complete=True, revision=12, put=[task_item("a"), not_ready]))
    assert view.withdrawn_at("a") == 12
