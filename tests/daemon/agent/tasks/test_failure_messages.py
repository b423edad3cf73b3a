"""What a task's failure puts into the daemon's log, and into messages that viewers read."""

from __future__ import annotations

from pathlib import Path
from unittest import mock

import grpc
import pytest
import trio

from daemon.agent.tasks.hooks import TaskHooks
from proto import objects_pb2 as objects
from runtime.errors import from_status
from spec.formatting import program_text


def test_the_output_of_a_hook_cannot_steer_a_terminal(tmp_path: Path) -> None:
    session = mock.MagicMock(wait=mock.AsyncMock(return_value=1))
    session.outputs().__aiter__.return_value = [(1, b"\x1b[2Jno\rstandby\n")]
    hooks = TaskHooks(mock.Mock(exec=mock.AsyncMock(return_value=session)), tmp_path)
    assert trio.run(hooks.hand_over, objects.Task()) == r"exit code 1: \x1b[2Jno\rstandby"


@pytest.mark.parametrize(
    "said",
    [
        'exec: "tool --password hunter2": executable file not found in $PATH',
        r'exec: "tool\t-p\"a\": hunter2": executable file not found in $PATH',
        'exec: "tool_key=hunter2": executable file not found in $PATH',
        'error during container init: exec: "/tool -p hunter2": stat /tool -p hunter2: no such file or directory',
        "executable file `tool --password hunter2` not found in $PATH: No such file or directory",
    ],
)
def test_a_command_in_one_word_is_quoted_without_its_arguments(said: str) -> None:
    error = from_status("Tasks/Create", grpc.StatusCode.UNKNOWN, f"OCI runtime create failed: {said}: unknown")
    assert "tool" in str(error) and "hunter2" not in str(error)
    assert error.exit_code == 127


@pytest.mark.parametrize("word", ["tool -p hunter2", "tool\nhunter2", "tool=hunter2 run"])
def test_hooks_and_probes_are_named_by_their_program(word: str) -> None:
    assert program_text([word]) == "tool"
