"""Runs a task's `post_start`, `pre_stop` and `hand_over` commands as extra processes in its container.

Marker files record what has been done, since a restarted daemon knows nothing of the processes that an earlier one
started. After a restart, a post_start hook may run again; a pre_stop hook does not.
"""

from __future__ import annotations

import logging
from pathlib import Path

import trio

from proto import objects_pb2 as objects
from proto.rules.copy_rules import printable
from runtime.errors import RuntimeFailure
from runtime.runtime import Runtime
from spec.formatting import program_text

logger = logging.getLogger(__name__)

POST_START_S_MAX = 600.0  # timeout of one hook
HAND_OVER_S_MAX = 300.0  # timeout of one run of the `hand_over` command
END_SEEN_S = 0.5  # time to notice that the container has exited, which ends its hooks too
OUTPUT_BYTES_MAX = 4096  # only the end of the output is kept
MESSAGE_CHARACTERS_MAX = 200
STARTED = "post_start.done"
STOPPING = "pre_stop.begun"


class TaskHooks:
    """Runs hooks, and keeps each task's marker files in `folder`/ID."""

    def __init__(self, runtime: Runtime, folder: Path) -> None:
        self._runtime = runtime
        self._folder = folder

    async def post_start(self, task: objects.Task) -> str:
        """Runs the hooks in order unless they have already succeeded. Returns why one failed, or ""."""
        hooks = task.spec.container.post_start
        marker = self._folder / task.meta.id / STARTED
        if not hooks or marker.exists():
            return ""
        for number, hook in enumerate(hooks, 1):
            problem = f"it has not ended within {POST_START_S_MAX:.0f} s"
            with trio.move_on_after(POST_START_S_MAX):
                problem = await self._run(task, hook)
            if problem:
                await trio.sleep(END_SEEN_S)  # the caller is cancelled if the container itself has exited
                return f"post_start hook {_format_hook(number, hook, len(hooks))} failed: {problem}"
        marker.touch()
        return ""

    async def pre_stop(self, task: objects.Task, grace_ms: int) -> int:
        """Runs the hooks in order within the grace period, unless an earlier stop started them, and returns the
        milliseconds taken. A failed hook does not prevent the stop."""
        hooks = task.spec.container.pre_stop
        marker = self._folder / task.meta.id / STOPPING
        if not hooks or marker.exists():
            return 0
        marker.touch()
        began_s = trio.current_time()
        with trio.move_on_after(grace_ms / 1000) as timeout:
            for number, hook in enumerate(hooks, 1):
                if problem := await self._run(task, hook):
                    label = _format_hook(number, hook, len(hooks))
                    logger.warning("task %s: pre_stop hook %s failed: %s", task.meta.name, label, problem)
        if timeout.cancelled_caught:
            logger.warning("task %s: its pre_stop hooks took all of its grace period", task.meta.name)
        return round(1000 * (trio.current_time() - began_s))

    async def hand_over(self, task: objects.Task) -> str:
        """Runs the `hand_over` command, which makes a primary give up its role. Returns why it failed, or ""."""
        with trio.move_on_after(HAND_OVER_S_MAX):
            return await self._run(task, objects.Hook(command=task.spec.container.probes.primary.hand_over))
        return f"it has not ended within {HAND_OVER_S_MAX:.0f} s"

    async def _run(self, task: objects.Task, hook: objects.Hook) -> str:
        """Runs one hook, and returns why it failed, or ""."""
        output = b""
        try:
            session = await self._runtime.exec(
                task.meta.id, hook.command, dict(hook.environment), hook.user, hook.working_dir
            )
            async with session:
                async for _, data in session.outputs():
                    output = (output + data)[-OUTPUT_BYTES_MAX:]
                code = await session.wait()
        except RuntimeFailure as error:
            return printable(str(error))
        if code == 0:
            return ""
        last_line = output.decode(errors="replace").strip().rpartition("\n")[2].strip()
        return f"exit code {code}" + (f": {printable(last_line)[:MESSAGE_CHARACTERS_MAX]}" if last_line else "")


def _format_hook(number: int, hook: objects.Hook, count: int) -> str:
    command = program_text(hook.command)
    return f"{number} of {count} ({command})" if count > 1 else f"({command})"
