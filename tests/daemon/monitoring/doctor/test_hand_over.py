"""How long a leader waits for the voter that is to follow it."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
import trio.testing

from daemon.monitoring.doctor.raft_status import CONNECTED_S_MAX, wait_connected

CONNECTED_AFTER_S = {"soon": 1, "later": 2, "never": 1000, "learner": 0}


@pytest.mark.parametrize(("wanted", "waits_s"), [("", 1), ("later", 2), ("never", CONNECTED_S_MAX), ("unknown", 0)])
def test_a_voter_that_is_not_connected_is_waited_for(wanted: str, waits_s: float) -> None:
    def status() -> SimpleNamespace:
        now_s = trio.current_time()
        peers = [SimpleNamespace(node_id=name, connected=now_s >= at) for name, at in CONNECTED_AFTER_S.items()]
        return SimpleNamespace(peers=peers, voters=["soon", "later", "never"])

    clock = trio.testing.MockClock(autojump_threshold=0)
    trio.run(wait_connected, cast(Any, SimpleNamespace(status=status)), wanted, clock=clock)
    assert clock.current_time() == pytest.approx(waits_s, abs=0.1)
