"""Replaced listeners never hold more than half of the proxy's memory."""

from __future__ import annotations

import json
from itertools import pairwise

from net.proxy.memory import BYTES_MIN, DRAIN_S, HELD_PER_BYTE, ListenerBudget, limit_bytes


def listeners(version: int):
    return [{"name": "https", "chains": f"{version:05}" * 2_000}, {"name": "http"}]


def test_a_change_every_second_is_slowed_and_never_stopped():
    budget, current, passed_s = ListenerBudget(10_700_000), listeners(0), []
    cost_bytes = HELD_PER_BYTE * len(json.dumps(current[0]))
    for now_s in range(5_000, 5_000 + 3 * DRAIN_S, 2):
        if budget.spend(current, wanted := listeners(now_s), now_s):
            current = wanted
            passed_s.append(now_s)
    assert passed_s[:50] == list(range(5_000, 5_100, 2))
    assert max(after - before for before, after in pairwise(passed_s)) <= 12
    held = max(sum(start <= each < start + DRAIN_S for each in passed_s) for start in passed_s)
    assert (held - 1) * cost_bytes <= 10_700_000 / 2


def test_what_replaces_nothing_never_waits():
    budget = ListenerBudget(1)
    assert budget.spend(listeners(0), listeners(1), 0)
    assert not budget.spend(listeners(1), listeners(2), 0)
    assert budget.spend(listeners(1), [*listeners(1), {"name": "quic"}], 0)


def test_the_limit_follows_the_host():
    assert [limit_bytes(0, 8 << 30), limit_bytes(0, 1 << 29), limit_bytes(1 << 32, 0)] == [1 << 31, BYTES_MIN, 1 << 32]
