"""Counts the objects that one caller sees, and lists their problems."""

from __future__ import annotations

from daemon.monitoring.summaries.lists import ListBuilder
from daemon.monitoring.summaries.problems import node_problem, service_problem, volume_problem
from daemon.monitoring.summaries.yielding import Yielder
from daemon.state.services import is_job
from proto import objects_pb2 as objects
from proto.summaries_pb2 import Overview, Problem

PROBLEMS_MAX = 50
NODE_PROBLEMS_MAX = 20  # where there are others too: a lost rack must not hide the services that it took down


async def overview_of(lists: ListBuilder) -> Overview:
    """Returns the overview without its recent changes, which come from the events."""
    store, overview = lists.store, Overview()
    counts = overview.counts
    overview.cluster = next((cluster.meta.name for cluster in store.table(objects.Cluster)), "")
    of_nodes, others = [], []
    async for node in Yielder(store.table(objects.Node)):
        counts.nodes += 1
        counts.nodes_ready += node.state == objects.NODE_STATE_READY
        of_nodes.append(node_problem(node))
        if node.meta.id == lists.leader_id:
            overview.leader = node.meta.name
    async for service in Yielder(lists.services.values()):
        tally = lists.tallies.of(service)
        counts.tasks_wanted += tally.wanted
        counts.tasks_ready += 0 if is_job(service.spec) else tally.ready
        others.append(service_problem(service, tally))
    async for volume in Yielder(store.table(objects.Volume)):
        counts.volumes += 1
        others.append(volume_problem(volume))
    counts.apps, counts.services = len(store.table(objects.App)), len(lists.services)
    first, rest = (sorted(filter(None, found), key=_urgency) for found in (of_nodes, others))
    overview.problem_count = len(first) + len(rest)
    overview.problems.extend([*first[: max(NODE_PROBLEMS_MAX, PROBLEMS_MAX - len(rest))], *rest][:PROBLEMS_MAX])
    return overview


def _urgency(problem: Problem) -> tuple[bool, int, str]:
    down = problem.kind in (Problem.KIND_NODE_DOWN, Problem.KIND_SERVICE_DOWN)
    return not down, -problem.since_unix_ms, problem.id
