"""The wait that all commands share."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cli.progress.waiting import waiting
from connection.failure import EXIT_FAILED, EXIT_TIMED_OUT, EXIT_UNREACHABLE, CommandFailed

LOST = CommandFailed("look", "no leader", EXIT_UNREACHABLE)


@pytest.fixture(autouse=True)
def pauses_s(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    made: list[float] = []
    monkeypatch.setattr("cli.progress.waiting.time", SimpleNamespace(sleep=made.append, monotonic=lambda: sum(made)))
    return made


def test_each_outage_is_timed_by_itself() -> None:
    look = Mock(side_effect=[*[LOST] * 200, False, *[LOST] * 200, True])
    with waiting(cluster := Mock(), "move", None, "It continues.") as wait:
        wait.until(look)
    assert cluster.reconnect.call_count == 400


@pytest.mark.parametrize(
    ("answer", "timeout_ms", "code", "after_s"),
    [
        (lambda: False, 5000, EXIT_TIMED_OUT, 5),
        (LOST, 5000, EXIT_UNREACHABLE, 5),
        (LOST, None, EXIT_UNREACHABLE, 60),
        (CommandFailed("look", "denied"), 5000, EXIT_FAILED, 0),
    ],
)
def test_a_wait_ends(pauses_s: list[float], answer: object, timeout_ms: int | None, code: int, after_s: int) -> None:
    with pytest.raises(CommandFailed) as failed, waiting(Mock(), "move", timeout_ms, "It continues.") as wait:
        wait.until(Mock(side_effect=answer))
    assert (failed.value.exit_code, int(sum(pauses_s))) == (code, after_s)


def test_ctrl_c_says_what_continues(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(KeyboardInterrupt), waiting(Mock(), "move", None, "It continues."):
        raise KeyboardInterrupt
    assert capsys.readouterr().err == "\nDetached. It continues.\n"
