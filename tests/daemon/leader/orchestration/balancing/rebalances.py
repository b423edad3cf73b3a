"""Requests a rebalance of a model cluster and runs it."""

from __future__ import annotations

from collections import Counter
from typing import Any

from daemon.leader.orchestration.balancing.rebalance import Round, plan_rebalancing
from daemon.state.draft import Draft
from daemon.workloads.commands.rebalance import plan_rebalance
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import run_plan

DOWN, READY = objects.NODE_STATE_DOWN, objects.NODE_STATE_READY


def ask(model: ClusterModel, target: str = "", **fields: Any) -> control.RebalanceReply:
    request = control.RebalanceRequest(target=target, **fields)
    reply, builder = run_plan(plan_rebalance, Draft(model.store, model.now_unix_ms, model.new_id), request)
    if len(builder):
        model.apply(builder)
    return reply


def state(model: ClusterModel) -> objects.Rebalancing:
    return next(iter(model.store.table(objects.Cluster))).rebalancing


def look(model: ClusterModel, hurried: bool = False) -> bool:
    """One look of the leader for the next move; whether it changed something."""
    round_ = model.__dict__.setdefault("round", Round())
    found, builder = run_plan(
        plan_rebalancing, Draft(model.store, model.now_unix_ms, model.new_id), round_, lambda: hurried
    )
    model.__dict__["round"] = found.round
    if len(builder):
        model.apply(builder)
    return bool(len(builder))


def run(model: ClusterModel, seconds: int = 120, hurried: bool = False) -> None:
    """Until what was asked for is done; never with a task less serving than before."""
    serving = Counter(task.service for task in model.serving())
    for _ in range(seconds):
        look(model, hurried)
        model.plan()
        look(model, hurried)  # also while what was replaced ends
        now = Counter(task.service for task in model.serving())
        assert all(now[service] >= count for service, count in serving.items())
        model.host_step()
        model.now_unix_ms += 1_000
        if not state(model).asked:
            return
    raise AssertionError("it does not end")
