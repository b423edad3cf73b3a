"""Runs a service's backup hooks in its tasks. Methods raise StorageFailure.

The hooks `before` and `after` run around a backup, `dump` prints the backup, `load` reads it back in, and `ready` and
`check` test restored data. A recipe is a built-in set of hooks for a well-known server, such as PostgreSQL.
"""

from __future__ import annotations

import contextlib
import logging
import math
import re
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path

import trio

from proto.containers_pb2 import Hook
from proto.data_backups_pb2 import BackupHooks
from runtime.errors import RuntimeFailure
from runtime.logs.choice import LogChoice
from runtime.runtime import Runtime
from spec.formatting import duration_text
from spec.volumes.backup_recipes import dumped_names
from storage.errors import StorageFailure
from storage.restic.process import Feed, Write

logger = logging.getLogger(__name__)

BEFORE_S_MAX = 3600.0
AFTER_S_MAX = 600.0
CHECK_S_MAX = 600.0
READY_PAUSE_S = 1.0
DUMP_SILENCE_S_MAX = 1800.0
_TIMEOUT_HINT = "; `timeout` in x-fairway.backup allows more"
POLL_INTERVAL_S = 0.25
OUTPUT_BYTES_MAX = 4096
CAUSE_CHARACTERS_MAX = 200
LOG_LINES_MAX = 20
_ERROR = re.compile(r"\b(error|fatal)\b", re.IGNORECASE)

TaskHooks = tuple[str, BackupHooks]  # the id of a task, and its service's commands


class Hooks:
    """Runs hooks. `folder` has a file for each task whose `after` is pending, so that a restarted daemon can run it."""

    _nursery: trio.Nursery

    def __init__(self, runtime: Runtime, folder: Path) -> None:
        self._runtime = runtime
        self._folder = folder
        self._busy_tasks: dict[str, trio.Event] = {}  # by task id

    @contextlib.asynccontextmanager
    async def around(self, tasks: Sequence[TaskHooks], problems: list[str]) -> AsyncIterator[None]:
        """Runs the `before` and `after` hooks around the block, and appends failures of `after` to `problems`."""
        async with contextlib.AsyncExitStack() as stack:
            for task_id, hooks in sorted(tasks, key=lambda item: item[0]):
                if hooks.HasField("before") or hooks.HasField("after"):
                    await stack.enter_async_context(self._around_one(task_id, hooks, problems))
            yield

    @contextlib.asynccontextmanager
    async def _around_one(self, task_id: str, hooks: BackupHooks, problems: list[str]) -> AsyncIterator[None]:
        """Runs one task's hooks around the block.

        Backups of the task's volumes run one at a time, or one's `after` hook would undo another's `before` hook.
        """
        while task_id in self._busy_tasks:
            await self._busy_tasks[task_id].wait()
        after_hook_done = self._busy_tasks[task_id] = trio.Event()

        async def finish() -> None:
            """Runs `after`, even if the run is cancelled. If the daemon stops, the next daemon runs it."""
            try:
                if hooks.HasField("after") and (problem := await self._run_after_hook(task_id, hooks.after)):
                    problems.append(problem)
            finally:
                self._busy_tasks.pop(task_id).set()

        try:
            if hooks.HasField("after"):
                self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
                (self._folder / task_id).write_bytes(hooks.after.SerializeToString())
            if hooks.HasField("before"):
                await self._run_with_timeout(
                    hooks.timeout_ms / 1000 or BEFORE_S_MAX, "before", task_id, hooks.before, _TIMEOUT_HINT
                )
            yield
        finally:
            self._nursery.start_soon(finish)
            with trio.CancelScope(shield=True):
                await after_hook_done.wait()

    async def _run_after_hook(self, task_id: str, hook: Hook) -> str:
        problem = ""
        try:
            await self._run_with_timeout(AFTER_S_MAX, "after", task_id, hook)
        except StorageFailure as error:
            problem = str(error)
        (self._folder / task_id).unlink(missing_ok=True)
        return problem

    async def begin(self, nursery: trio.Nursery, settled: Callable[[], bool]) -> None:
        """Runs the `after` hooks that an earlier daemon left pending.

        It first waits until `settled` reports that this daemon knows which tasks are running.
        """
        self._nursery = nursery
        for path in sorted(self._folder.glob("*")):
            while not settled():  # noqa: ASYNC110 only after an interrupted backup
                await trio.sleep(POLL_INTERVAL_S)
            if problem := await self._run_after_hook(path.name, Hook.FromString(path.read_bytes())):
                logger.warning("task %s, after an interrupted backup: %s", path.name, problem)

    async def _run_with_timeout(
        self, seconds_max: float, name: str, task_id: str, hook: Hook, advice: str = ""
    ) -> None:
        with trio.move_on_after(seconds_max):
            await self._run(name, task_id, hook)
            return
        raise StorageFailure(f"the {name} command has not ended within {_format_duration(seconds_max)}{advice}")

    async def check(self, task_id: str, hooks: BackupHooks, drill: bool) -> None:
        """Runs `ready`, and in a drill (a test restore) also `check`, in a task that has started on restored data."""
        await self.wait_ready(task_id, hooks)
        if hooks.recipe and hooks.HasField("ready") and not dumped_names(hooks):
            await self._run_with_timeout(CHECK_S_MAX, "recipe's check", task_id, hooks.ready)
        if drill and hooks.HasField("check"):
            await self._run_with_timeout(
                hooks.timeout_ms / 1000 or CHECK_S_MAX, "check", task_id, hooks.check, _TIMEOUT_HINT
            )

    async def wait_ready(self, task_id: str, hooks: BackupHooks) -> None:
        """Repeats the service's own `ready` until it succeeds. A recipe's scripts repeat theirs themselves."""
        if hooks.recipe or not hooks.HasField("ready"):
            return None
        seconds_max = hooks.timeout_ms / 1000 or CHECK_S_MAX
        problem = "the ready command has not ended"
        with trio.move_on_after(seconds_max):
            while True:
                try:
                    return await self._run("ready", task_id, hooks.ready)
                except StorageFailure as error:
                    problem = str(error)
                await trio.sleep(READY_PAUSE_S)
        raise StorageFailure(f"its server was not ready within {_format_duration(seconds_max)}: {problem}")

    async def cause_in_log(self, task_id: str) -> str:
        """Returns the log line that best explains why a task ended, or "" if its log cannot be read."""
        with contextlib.suppress(RuntimeFailure, OSError):
            log = self._runtime.read_log(task_id, choice=LogChoice(tail_lines=LOG_LINES_MAX))
            return _cause(b"\n".join([line.text async for line in log]))
        return ""

    async def dump(self, task_id: str, hooks: BackupHooks, write: Write) -> None:
        """Streams the dump command's output to `write`. Time spent in `write` does not count against the timeout."""
        idle_s_max = hooks.timeout_ms / 1000 or DUMP_SILENCE_S_MAX

        async def timed_write(data: bytes) -> None:
            idle_timeout.deadline = math.inf
            await write(data)
            idle_timeout.deadline = trio.current_time() + idle_s_max

        with trio.move_on_after(idle_s_max) as idle_timeout:
            await self._run("dump", task_id, hooks.dump, timed_write)
            return
        raise StorageFailure(f"the dump command has printed nothing for {_format_duration(idle_s_max)}{_TIMEOUT_HINT}")

    async def load(self, task_id: str, hooks: BackupHooks, feed: Feed) -> list[str]:
        """Streams `feed` to the load command. If that is a recipe's, returns its output as notes for the operator.

        Time spent waiting for `feed` does not count against the timeout.
        """
        stall_s = hooks.timeout_ms / 1000 or math.inf
        notes = bytearray()

        async def collect_notes(data: bytes) -> None:
            notes.extend(data[: OUTPUT_BYTES_MAX - len(notes)])

        async def timed_feed(write: Write) -> None:
            async def timed_write(data: bytes) -> None:
                stall_timeout.deadline = trio.current_time() + stall_s
                await write(data)
                stall_timeout.deadline = math.inf

            await feed(timed_write)
            stall_timeout.deadline = trio.current_time() + stall_s

        with trio.CancelScope() as stall_timeout:
            await self._run("load", task_id, hooks.load, collect_notes if hooks.recipe else None, timed_feed)
            return ["".join(filter(str.isprintable, line)) for line in notes.decode(errors="replace").splitlines()]
        raise StorageFailure(
            f"the load command has neither read nor ended for {_format_duration(stall_s)}{_TIMEOUT_HINT}"
        )

    async def _run(
        self, name: str, task_id: str, hook: Hook, write: Write | None = None, feed: Feed | None = None
    ) -> None:
        """Runs a hook, sending its standard output to `write`.

        `feed` writes its input; if that fails, the command is killed and never sees end-of-file.
        """
        output = b""
        is_input_complete = feed is None
        is_write_pending = False
        exit_code = None
        failure: Exception | None = None

        async def send(data: bytes) -> None:
            nonlocal is_write_pending
            if exit_code is not None:
                raise BrokenPipeError
            is_write_pending = True
            await session.send_stdin(data)
            is_write_pending = False

        async def write_input(feed: Feed, scope: trio.CancelScope) -> None:
            nonlocal is_input_complete, failure
            try:
                await feed(send)
                is_input_complete = True
                if exit_code is None:
                    await session.close_stdin()
            except BrokenPipeError:
                pass
            except (StorageFailure, RuntimeFailure, OSError) as error:
                failure = error
                scope.cancel()

        try:
            environment = dict(hook.environment)
            session = await self._runtime.exec(
                task_id, hook.command, environment, hook.user, hook.working_dir, stdin=feed is not None
            )
        except RuntimeFailure as error:
            raise StorageFailure(f"the {name} command cannot start: {error}") from error
        async with session, trio.open_nursery() as nursery:
            if feed is not None:
                nursery.start_soon(write_input, feed, nursery.cancel_scope)
            try:
                async for stream, data in session.outputs():
                    if write is not None and stream == "stdout":
                        await write(data)
                    else:
                        output = (output + data)[-OUTPUT_BYTES_MAX:]
                exit_code = await session.wait()
            except Exception as error:  # re-raised below: the nursery would wrap it in an ExceptionGroup
                failure = error
            # After a clean exit with no write pending, `feed` may finish, which shows whether all input was read.
            if exit_code != 0 or is_write_pending:
                nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure
        if exit_code:
            raise StorageFailure(
                f"the {name} command ended with exit code {exit_code}: {_cause(output)}".removesuffix(": ")
            )
        if not is_input_complete:
            raise StorageFailure(f"the {name} command ended before it had read the whole backup")


def _format_duration(seconds: float) -> str:
    return duration_text(round(seconds) * 1000)


def _cause(output: bytes) -> str:
    """Returns the first line that mentions an error, or else the last line.

    The last line alone would not do, since database clients print the failed statement after the error.
    """
    lines = [line.strip() for line in output.decode(errors="replace").strip().split("\n")]
    line = next(filter(_ERROR.search, lines), lines[-1])
    return "".join(character for character in line[:CAUSE_CHARACTERS_MAX] if character.isprintable())
