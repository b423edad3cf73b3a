"""Whatever the order of changes, a view shows the endpoints that the plain rule gives."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest

from daemon.node.host.view import HostView
from proto.host_pb2 import HostItem, HostState
from proto.objects_pb2 import Endpoint, Meta, Task

TASKS = [f"{service}{number}" for service in "abc" for number in range(3)]


def expected(told: dict[str, HostItem], is_ready: Callable[[Endpoint], bool] | None) -> set[str]:
    endpoints = [item.endpoint for item in told.values() if item.HasField("endpoint")]
    ready = [each for each in endpoints if (is_ready(each) if is_ready else each.ready)]
    own = [each for each in ready if f"task/{each.task_id}" in told]
    usable = own if any(each.unreachable for each in own) else [each for each in ready if not each.unreachable]
    served = {each.service_id for each in usable}
    return {each.task_id for each in ready if each in usable or each.service_id not in served}


def any_item(draw: random.Random) -> HostItem:
    task_id = draw.choice(TASKS)
    if draw.random() < 0.2:
        return HostItem(key=f"task/{task_id}", task=Task(meta=Meta(id=task_id)))
    ready, unreachable = draw.random() < 0.7, draw.random() < 0.15
    endpoint = Endpoint(task_id=task_id, service_id=task_id[0], ready=ready, unreachable=unreachable)
    return HostItem(key=f"endpoint/{task_id}", endpoint=endpoint)


def shown(view: HostView) -> set[str]:
    return {item.endpoint.task_id for _, item in view.items_of("endpoint") if item.endpoint.ready}


@pytest.mark.parametrize("seed", range(10))
def test_changes_in_any_order_give_what_the_rule_gives(seed: int) -> None:
    draw, view, told, is_ready = random.Random(seed), HostView(), {}, None
    for _ in range(500):
        before, position = shown(view), view.position
        if draw.random() < 0.1:
            is_ready = draw.choice([None, None, lambda each: each.task_id[1] != "0"])
            is_announced = view.correct_endpoints(is_ready)
        else:
            state = HostState(complete=draw.random() < 0.05, put=[any_item(draw) for _ in range(draw.randrange(3))])
            state.removed_keys.extend(any_item(draw).key for _ in range(draw.randrange(2)))
            told = ({} if state.complete else told) | {item.key: item for item in state.put}
            told = {key: item for key, item in told.items() if key not in state.removed_keys}
            is_announced = "endpoint" in view.apply(state)
        assert shown(view) == expected(told, is_ready)
        assert {item.key: item for item in view.to_state().put} == told
        changed, listed = before ^ shown(view), view.changed_since(position, "endpoint")
        assert is_announced or not changed
        assert listed is None or {f"endpoint/{each}" for each in changed} <= set(listed)
