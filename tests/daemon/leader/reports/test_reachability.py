"""Which hosts count as unreachable, given the paths that each reports as failing."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import permutations
from types import SimpleNamespace

import pytest

from daemon.leader.reports.conditions import CONDITIONS_MAX, merge_conditions
from daemon.leader.reports.reachability import READY_MS_MIN, unreachable_hosts
from proto import objects_pb2 as objects

NOW_MS = 1_000_000
MARKED = objects.Node(conditions=[objects.NodeCondition(kind="unreachable")])
DOWN = objects.Node(state=objects.NODE_STATE_DOWN)
Pairs = Iterable[tuple[int, int]]


class Nodes(list[objects.Node]):
    def where(self, test: Callable[[objects.Node], bool]) -> list[objects.Node]:
        return list(filter(test, self))


def judged(count: int, failing: Pairs, kind: str = "overlay path", **changes: objects.Node) -> set[int]:
    """`changes`: n2 is merged into host 2."""
    reported: dict[int, list[objects.NodeCondition]] = {number: [] for number in range(count)}
    for source, target in failing:
        reported[source].append(objects.NodeCondition(kind=kind, node_id=str(target)))
    nodes = [
        objects.Node(
            meta=objects.Meta(id=str(number), created_unix_ms=number),
            state=objects.NODE_STATE_READY,
            state_since_unix_ms=NOW_MS - READY_MS_MIN,
            conditions=merge_conditions([], conditions, (), NOW_MS),
        )
        for number, conditions in reported.items()
    ]
    for name, change in changes.items():
        nodes[int(name[1:])].MergeFrom(change)
    store = SimpleNamespace(table=lambda _: Nodes(nodes))
    return set(map(int, unreachable_hosts(store, NOW_MS)))


def split(count: int, side: set[int]) -> list[tuple[int, int]]:
    return [pair for pair in permutations(range(count), 2) if (pair[0] in side) != (pair[1] in side)]


@pytest.mark.parametrize(
    ("count", "failing", "expected"),
    [
        pytest.param(3, split(3, {0}), {0}, id="one of three"),
        pytest.param(2, split(2, {0}), {1}, id="the later of two"),
        pytest.param(5, split(5, {1, 2}), {1, 2}, id="the smaller side"),
        pytest.param(200, split(200, {7}), {7}, id="more paths than a host reports"),
        pytest.param(200, split(200, set(range(20))), set(range(20)), id="a rack"),
        pytest.param(200, split(32, set(range(16))), set(), id="two racks that reach the rest"),
        pytest.param(4, split(4, {1, 2}), set(), id="equal sides"),
        pytest.param(3, permutations(range(3), 2), set(), id="no path works"),
        pytest.param(3, [(0, 1), (1, 0)], set(), id="one pair"),
        pytest.param(3, [(1, 0), (2, 0)], set(), id="only its responder is blocked"),
        pytest.param(3, [(0, 1), (0, 2)], set(), id="only the others' responders are blocked"),
    ],
)
def test_a_host_is_unreachable_if_probes_fail_both_ways_with_most_others(
    count: int, failing: Pairs, expected: set[int]
) -> None:
    assert judged(count, failing) == expected


@pytest.mark.parametrize("kind", ["probe port", "overlay MTU", "overlay loss"])
def test_a_path_that_carries_some_packets_does_not_count(kind: str) -> None:
    assert not judged(3, split(3, {0}), kind)


def test_probes_from_before_a_host_came_back_do_not_count() -> None:
    assert not judged(3, split(3, {0}), n0=objects.Node(state_since_unix_ms=NOW_MS - READY_MS_MIN + 1))


def test_the_condition_outlasts_the_restart_or_loss_of_another_host() -> None:
    assert judged(3, [(0, 1), (0, 2), (2, 0)], n0=MARKED) == {0}
    assert judged(3, split(3, {0}), n0=MARKED, n1=DOWN) == {0}
    assert not judged(3, split(3, {0}), n1=DOWN)
    assert not judged(3, [(1, 0), (2, 0)], n0=MARKED)


def test_the_only_host_that_takes_tasks_is_not_barred() -> None:
    assert not judged(2, split(2, {0}), n0=objects.Node(availability=objects.AVAILABILITY_DRAINING))


def test_conditions_of_paths_are_the_first_to_be_left_out() -> None:
    closed = [objects.NodeCondition(kind="probe port", node_id=str(each)) for each in range(CONDITIONS_MAX)]
    others = [objects.NodeCondition(kind="underlay path", node_id="a"), objects.NodeCondition(kind="proxy")]
    assert [each.kind for each in merge_conditions([], closed + others, (), NOW_MS)[:2]] == ["proxy", "underlay path"]


def test_a_report_neither_sets_nor_clears_the_condition() -> None:
    condition = objects.NodeCondition(kind="unreachable", since_unix_ms=1)
    many = [objects.NodeCondition(kind="overlay path", node_id=str(each)) for each in range(2 * CONDITIONS_MAX)]
    assert merge_conditions([], [condition], (), NOW_MS) == []
    assert merge_conditions([condition], [], (), NOW_MS) == [condition]
    assert merge_conditions([condition], many, (), NOW_MS)[-1] == condition
