"""Each backup hook of a service runs, with its own settings and the service's timeout."""

from __future__ import annotations

import contextlib

import pytest
import trio
import trio.testing

from daemon.operations.backup.data.hooks import Hooks
from proto.data_backups_pb2 import BackupHooks
from storage.errors import StorageFailure

ALL = ("before", "dump", "after", "load", "ready", "check")


class FakeRuntime(contextlib.AsyncExitStack):
    """Stands for the runtime and its sessions. Each command takes a minute."""

    def __init__(self):
        super().__init__()
        self.calls, self.loaded = [], b""

    async def exec(self, task_id, command, environment, user, working_dir, stdin):
        assert (task_id, stdin) == ("task", command[0] == "load")
        self.calls.append({"command": [*command], "environment": environment, "user": user, "working_dir": working_dir})
        return self

    async def outputs(self):
        await trio.sleep(60)
        yield "stderr", b"notice"
        yield "stdout", b"rows"

    async def send_stdin(self, data):
        self.loaded += data

    async def close_stdin(self):
        pass

    async def wait(self):
        return 0


def hook(name):
    return {"command": [name, "-v"], "environment": {"OF": name}, "user": f"{name}-user", "working_dir": f"/{name}"}


def back_up_and_restore(folder, names, drill=True, timeout_ms=0):
    """Returns the runtime after a service with these hooks was backed up and restored."""
    runtime, dumped = FakeRuntime(), []
    hooks, asked = Hooks(runtime, folder), BackupHooks(timeout_ms=timeout_ms, **{name: hook(name) for name in names})

    async def keep(data):
        dumped.append(data)

    async def main():
        async with trio.open_nursery() as nursery:
            await hooks.begin(nursery, lambda: True)
            async with hooks.around([("task", asked)], []):
                if "dump" in names:
                    await hooks.dump("task", asked, keep)
            if "load" in names:
                await hooks.load("task", asked, lambda write: write(b"".join(dumped)))
            await hooks.check("task", asked, drill)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    return runtime


@pytest.mark.parametrize("names", [ALL, ("before", "dump"), ("dump", "after"), ("ready",), ("check",)], ids="+".join)
def test_the_hooks_that_are_set_run_in_order_with_their_settings(tmp_path, names):
    assert back_up_and_restore(tmp_path, names).calls == [hook(name) for name in names]
    assert not [*tmp_path.iterdir()]


def test_load_reads_what_dump_printed(tmp_path):
    assert back_up_and_restore(tmp_path, ALL).loaded == b"rows"


def test_check_runs_only_in_a_drill(tmp_path):
    assert back_up_and_restore(tmp_path, ["ready", "check"], drill=False).calls == [hook("ready")]


@pytest.mark.parametrize("name", ["before", "dump", "load", "check"])
def test_the_timeout_limits_a_hook(tmp_path, name):
    back_up_and_restore(tmp_path, [name], timeout_ms=61_000)
    with pytest.raises(ExceptionGroup) as raised:
        back_up_and_restore(tmp_path, [name], timeout_ms=59_000)
    assert raised.group_contains(StorageFailure, match=f"the {name} command .*`timeout`")
