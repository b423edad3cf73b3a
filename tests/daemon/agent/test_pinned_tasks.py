"""Which tasks a host may start from its saved view."""

from __future__ import annotations

from typing import Any

import pytest

from daemon.agent.disconnected.pinned import obstacle
from daemon.node.host.view import HostView
from proto.host_pb2 import HostItem, HostState
from proto.objects_pb2 import Cluster, Task, Volume
from proto.rules.levels import STALL_LEVEL

MOUNTED = {"container": {"mounts": [{"kind": "KIND_VOLUME", "source": "data"}]}}
CLAIMED = {"created": True, "claim": {"state": "STATE_ACTIVE"}}
HERE = {"constraints": ["node.hostname == here"]}


def why(spec: dict[str, Any], volume: dict[str, Any], level: int = STALL_LEVEL) -> str:
    view, stored = HostView(), Volume(meta={"id": "v", "name": "data"}, node_id="here", **volume)
    cluster = HostItem(key="cluster/c", cluster=Cluster(feature_level=level))
    view.restore(HostState(put=[cluster, HostItem(key="volume/v", volume=stored)]))
    return obstacle(Task(spec=spec), view)


@pytest.mark.parametrize("spec", [MOUNTED, HERE, {"kind": "SERVICE_KIND_GLOBAL"}, {"stateful": {}}])
def test_a_task_that_can_run_nowhere_else_starts(spec: dict[str, Any]) -> None:
    assert why(spec, {}) == why(spec, CLAIMED | {"storage": {"driver": "image"}}) == ""
    assert "feature level" in why(spec, {}, STALL_LEVEL - 1)


@pytest.mark.parametrize(
    "spec",
    [
        {},
        {"constraints": ["node.hostname != there", "node.labels.disk == ssd"]},
        HERE | {"kind": "SERVICE_KIND_GLOBAL_JOB"},
        HERE | {"restart": {"condition": "CONDITION_ON_FAILURE"}},
        HERE | {"container": {"init_tasks": [{}]}},
        MOUNTED | {"external_volumes": {"data": "elsewhere"}},
    ],
)
def test_a_task_waits_if_it_may_run_elsewhere_or_repeat_a_migration(spec: dict[str, Any]) -> None:
    assert why(spec, {})


@pytest.mark.parametrize(
    "volume",
    [
        {"unchanged": True},
        {"fresh": True},
        {"search": {}},
        {"removing": True},
        CLAIMED | {"storage": {"driver": "image", "copies": 1}},
        CLAIMED | {"storage": {"driver": "csi"}},
        CLAIMED | {"storage": {"driver": "memory"}},
        CLAIMED | {"claim": {"state": "STATE_ACTIVE", "lease_ms": 10_000}},
        CLAIMED | {"claim": {"state": "STATE_RELEASED"}},
        CLAIMED | {"move": {}},
        CLAIMED | {"restore": {}},
    ],
)
def test_a_task_waits_if_its_volume_can_leave_or_is_changing(volume: dict[str, Any]) -> None:
    assert "volume data" in why(MOUNTED | HERE, volume)
