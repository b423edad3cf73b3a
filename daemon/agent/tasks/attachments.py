"""Tracks the client attached to an interactive task: the start waits for it, and the task ends when it leaves.

This way no output is missed, and a killed client leaves no task behind. Nothing is persisted: after a restart of the
daemon, no client is attached.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import trio

from daemon.agent.task_failure import TaskFailure

ATTACH_S_MAX = 60.0  # from the container's creation
GONE = "who ran it has gone"


@dataclass
class Attachment:
    """Tracks one task's client. `over` is set when attaching is no longer possible, for the reason in `problem`."""

    made: trio.Event = field(default_factory=trio.Event)  # the container has been created
    attached: trio.Event = field(default_factory=trio.Event)
    gone: trio.Event = field(default_factory=trio.Event)  # the client has left
    over: trio.Event = field(default_factory=trio.Event)
    problem: str = ""
    exit_code: int = 0  # the shell's code if the task's program is missing or not executable; else 0


class Attachments:
    def __init__(self) -> None:
        self._tasks: dict[str, Attachment] = {}

    def of(self, task_id: str) -> Attachment:
        """Returns the task's attachment, creating it on first use; `forget` ends it."""
        return self._tasks.setdefault(task_id, Attachment())

    async def wait_attached(self, task_id: str) -> None:
        """Marks the container as created and waits for a client. Raises TaskFailure if none comes, or it has left."""
        attachment = self.of(task_id)
        attachment.made.set()
        with trio.move_on_after(ATTACH_S_MAX) as timeout:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_cancel_after, attachment.gone, nursery.cancel_scope)
                await attachment.attached.wait()
                nursery.cancel_scope.cancel()
        if attachment.gone.is_set():
            raise TaskFailure(GONE)
        if timeout.cancelled_caught:
            raise TaskFailure(f"no client attached to it within {ATTACH_S_MAX:.0f} s")

    async def wait_gone(self, task_id: str) -> None:
        """Returns when nobody is attached any more; at once after a restart of the daemon."""
        attachment = self._tasks.get(task_id)
        if attachment is not None and attachment.attached.is_set():
            await attachment.gone.wait()

    def failed(self, task_id: str, problem: str, exit_code: int = 0) -> None:
        """Tells a waiting client why the task could not start."""
        attachment = self._tasks.get(task_id)
        if attachment is not None:
            attachment.problem = problem
            attachment.exit_code = exit_code
            attachment.over.set()

    def forget(self, task_id: str) -> None:
        """Drops the attachment of a task that has been cleaned up."""
        attachment = self._tasks.pop(task_id, None)
        if attachment is not None:
            attachment.over.set()


async def _cancel_after(event: trio.Event, scope: trio.CancelScope) -> None:
    await event.wait()
    scope.cancel()
