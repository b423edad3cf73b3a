"""A daemon that is killed as it makes or removes a container: the next one knows whether the task ran, and its end."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing

from daemon.agent.agent import Agent
from daemon.agent.reports import Reports
from daemon.agent.tasks.saved_state import SavedTaskState
from daemon.node.host.saved_view import SavedView
from daemon.node.host.view import HostView
from proto import host_pb2 as host
from proto import objects_pb2 as objects
from runtime.model import EXIT_CODE_UNKNOWN, ObservedContainer
from tests.daemon.agent.scripted_host import RUN, ScriptedHost

WITHOUT_PROCESS = ObservedContainer("a", {}, "stopped", exit_code=EXIT_CODE_UNKNOWN)


@contextlib.asynccontextmanager
async def daemon(folder: Path, state: int, found: list[ObservedContainer]) -> AsyncIterator[Agent]:
    """Has done all that it can with these containers, and with a task that the leader knows in this state."""
    task = objects.Task(meta=objects.Meta(id="a"), desired=RUN, status=objects.TaskStatus(state=state))
    view, runtime, idle = HostView(), Mock(list=AsyncMock(return_value=found)), Mock()
    view.apply(host.HostState(complete=True, revision=1, put=[host.HostItem(key="task/a", task=task)]))
    agent = Agent(
        runtime, idle, idle, idle, idle, idle, view, Reports(), SavedView(folder), SavedTaskState(folder), str, int, 1
    )
    async with trio.open_nursery() as nursery:
        agent._host, agent._nursery = ScriptedHost(), nursery
        await agent._list()
        await trio.testing.wait_all_tasks_blocked()
        yield agent
        nursery.cancel_scope.cancel()


async def reported(folder: Path, state: int, found: list[ObservedContainer]) -> objects.TaskStatus:
    async with daemon(folder, state, found) as agent:
        return agent.first_report().tasks[0].status


@pytest.mark.parametrize("code", [0, 3])
@pytest.mark.parametrize("left", [[], [WITHOUT_PROCESS]])
@pytest.mark.parametrize("known", [objects.TASK_STATE_PREPARING, objects.TASK_STATE_RUNNING])
def test_an_end_that_no_leader_heard_is_told_again(
    tmp_path: Path, code: int, left: list[ObservedContainer], known: int
) -> None:
    ended = ObservedContainer("a", {}, "stopped", exit_code=code, finished_unix_ms=1)
    first = trio.run(reported, tmp_path, known, [ended])
    assert first.exit_code == code
    assert trio.run(reported, tmp_path, known, left) == first


def test_a_half_made_container_is_made_again_unless_it_may_have_run(tmp_path: Path) -> None:
    notes = SavedTaskState(tmp_path)
    notes.note_creating("a")
    assert trio.run(reported, tmp_path, objects.TASK_STATE_PREPARING, [WITHOUT_PROCESS]).ready
    notes.note_starting("a")
    assert trio.run(reported, tmp_path, objects.TASK_STATE_PREPARING, [WITHOUT_PROCESS]).end_unseen


def test_ends_are_forgotten_with_their_tasks(tmp_path: Path) -> None:
    notes, status = SavedTaskState(tmp_path), objects.TaskStatus(state=objects.TASK_STATE_EXITED)
    for task_id in "ab":
        notes.note_end(task_id, status)
    notes.keep_ends({"b"})
    assert (notes.end("a"), notes.end("b")) == (None, status)
