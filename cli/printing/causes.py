"""Names the causes that lie outside a service, such as a full volume, beside the output about its tasks."""

from __future__ import annotations

from collections.abc import Container, Iterable

from cli.printing import output
from proto.alerts_pb2 import CurrentProblem
from spec.words import in_tenant

CAUSES_MAX = 5


def warn_of_causes(problems: Iterable[CurrentProblem], service_ids: Container[str]) -> None:
    """Warns once of each root cause of these services' problems, with its next step."""
    roots = (each.causes[-1] for each in problems if each.subject_id in service_ids and each.causes)
    outside = {(root.subject_id, root.name): root for root in roots if root.subject_id not in service_ids}
    for root in [*outside.values()][:CAUSES_MAX]:
        advice = f"; {root.advice}" if root.advice else ""
        output.warn(f"the cause is {root.subject_kind} {in_tenant(root.subject, root.tenant)}: {root.reason}{advice}")
    if len(outside) > CAUSES_MAX:
        output.warn(f"and {len(outside) - CAUSES_MAX} more causes: fairway why")
