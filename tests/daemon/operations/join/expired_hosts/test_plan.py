"""Which hosts that are down the cluster forgets, as a table."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from daemon.operations.join.expired_hosts.plan import plan_forget
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.storage_pb2 import VolumeCopy
from raft.transaction import TransactionBuilder
from tests.daemon.plans import run_plan
from tests.daemon.small_cluster import SmallCluster

HOUR_MS = 3_600_000
GONE, OTHER = "g" * 26, "h" * 26
COPY = {"node_id": OTHER, "copies": [VolumeCopy(node_id=GONE, taken_unix_ms=1)]}
READY, DOWN = objects.NODE_STATE_READY, objects.NODE_STATE_DOWN


@pytest.mark.parametrize(
    ("node", "volume", "other", "forgotten"),
    [
        ({}, None, READY, True),
        ({"remove_after_ms": 0}, None, READY, False),
        ({"state_since_unix_ms": 1}, None, READY, False),
        ({"state": READY}, None, READY, False),
        ({"role": objects.NODE_ROLE_VOTER}, None, READY, False),
        ({"held": True}, None, READY, False),
        ({"cordons": [objects.Cordon(temporary=True)]}, None, READY, False),
        ({}, {"node_id": GONE}, READY, False),
        ({}, COPY, READY, True),
        ({}, COPY, DOWN, False),
        ({}, {**COPY, "problem": "its disk is missing"}, READY, False),
    ],
)
def test_who_is_forgotten(
    tmp_path: Path, node: dict[str, Any], volume: dict[str, Any] | None, other: Any, forgotten: bool
) -> None:
    cluster, builder = SmallCluster(tmp_path), TransactionBuilder()
    usual = {"role": objects.NODE_ROLE_WORKER, "state": DOWN, "remove_after_ms": HOUR_MS}
    builder.create(objects.Node(meta=objects.Meta(id=GONE, name="gone", tenant="default"), **usual | node))
    builder.create(objects.Node(meta=objects.Meta(id=OTHER, name="other", tenant="default"), state=other))
    if volume is not None:
        builder.create(objects.Volume(meta=objects.Meta(id="v" * 26, name="data", tenant="default"), **volume))
    cluster.apply(builder.build("request", "test", 0))
    assert run_plan(plan_forget, Draft(cluster.store, HOUR_MS, str), GONE)[0] == forgotten
