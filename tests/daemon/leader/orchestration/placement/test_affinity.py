"""Each option of an affinity reaches the scores and filters of three hosts, of which the first two share a zone."""

from __future__ import annotations

import pytest

from daemon.leader.orchestration.placement.affinity import AffinityRules, ReverseAntiAffinity
from daemon.leader.orchestration.placement.host_table import HostTable
from daemon.leader.orchestration.placement.hosts import Hosts, ServiceTasks
from proto.objects_pb2 import Node, Task

ZONE = "node.labels.zone"
DB, WEB, WEST = {"service": "db"}, {"service": "web"}, {"constraint": f"{ZONE} == west"}


def rules(*affinities, own=(), slot=0, per_node_max=0, kept_away_by=None):
    """Returns the rules of `web`, whose tasks are on the hosts in `own`. `db` is on host 0."""
    zones = {"a": "east", "b": "east", "c": "west"}
    hosts = Hosts(
        HostTable.of(Node(meta={"id": name, "name": name, "labels": {"zone": zones[name]}}) for name in zones)
    )
    web, db = ServiceTasks(hosts), ServiceTasks(hosts)
    web.add_all([*enumerate(own, 1)])
    db.add(1, 0)
    task = Task(service="web", spec={"placement": {"affinities": affinities, "per_node_max": per_node_max}})
    guards = [ReverseAntiAffinity("db", (kept_away_by,), db)] if kept_away_by else []
    return AffinityRules(hosts, task, slot, web, {"db": db}.__getitem__, guards)


@pytest.mark.parametrize(
    ("affinities", "scores"),
    [
        ([DB], [1, 0, 0]),
        ([DB | {"weight": 5, "anti": True}], [-5, 0, 0]),
        ([DB | {"weight": 5, "same": ZONE}], [5, 5, 0]),
        ([WEST | {"weight": 3, "anti": True}], [0, 0, -3]),
        ([DB | {"required": True}, WEST], [0, 0, 1]),
        ([DB | {"weight": 50, "same": ZONE}, DB | {"weight": 7, "anti": True}, WEST | {"weight": 3}], [43, 50, 3]),
    ],
)
def test_the_weights_of_all_preferences_add_up(affinities, scores):
    assert rules(*affinities).preference_scores().tolist() == scores


@pytest.mark.parametrize(
    ("required", "options", "allowed"),
    [
        ([DB], {}, [0]),
        ([DB | {"required": False}], {}, [0, 1, 2]),
        ([DB | {"anti": True, "same": ZONE}], {}, [2]),
        ([DB | {"same": ZONE}, DB | {"anti": True}], {}, [1]),
        ([WEB], {}, [0, 1, 2]),
        ([WEB], {"own": [2]}, [2]),
        ([WEB | {"anti": True}], {"own": [1, 2], "slot": 1}, [0, 1]),
        ([], {"own": [0, 0, 1], "per_node_max": 2}, [1, 2]),
        ([], {"own": [0, 1], "per_node_max": 1, "slot": 1}, [0, 2]),
        ([], {"kept_away_by": ZONE}, [2]),
    ],
)
def test_every_requirement_bars_hosts(required, options, allowed):
    filters = [*rules(*({"required": True} | each for each in required), **options).filters()]
    assert [host for host in range(3) if not any(each.refuses[host] for each in filters)] == allowed


@pytest.mark.parametrize(
    ("affinities", "per_node_max", "effects"),
    [
        ([DB], 2, []),
        ([], 1, [([0], None)]),
        ([WEB | {"weight": 4, "same": ZONE}, WEB | {"weight": 9, "anti": True}], 0, [([0, 1], 4), ([0], -9)]),
        ([WEB | {"required": True, "anti": True, "same": ZONE}], 0, [([0, 1], None)]),
        ([WEB | {"required": True, "same": ZONE}], 0, [([2], None)]),
    ],
)
def test_a_placed_task_counts_for_the_next(affinities, per_node_max, effects):
    found = rules(*affinities, own=[0], per_node_max=per_node_max).after(0)
    assert [(rows.tolist(), change) for rows, change in found] == effects
