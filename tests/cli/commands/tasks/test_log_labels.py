"""A terminal shows which log lines are of ended tasks."""

import io
import sys

import pytest

from cli import arguments
from cli.commands.tasks.logs import Printer
from proto.host_pb2 import LogChunk, LogLine


class Terminal(io.TextIOWrapper):
    def isatty(self):
        return True


@pytest.mark.parametrize(
    ("target", "ended", "shown"),
    [
        ("shop/web", True, b"web.1 (ended abcd1234) | bye\n"),
        ("web.1", True, b"web.1 (ended abcd1234) | bye\n"),
        ("abcd1234", True, b"bye\n"),
        ("shop/web", False, b"web.1 | bye\n"),
        ("web.1", False, b"bye\n"),
    ],
)
def test_the_lines_of_an_ended_task_have_its_id(monkeypatch, target, ended, shown):
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setattr(sys, "stdout", Terminal(written := io.BytesIO()))
    chunk = LogChunk(task_id="abcd1234efgh", task_name="web.1", task_ended=ended)
    Printer(arguments.parse(["logs", target])).print(chunk, LogLine(unix_ns=1, text=b"bye"))
    assert written.getvalue() == shown
