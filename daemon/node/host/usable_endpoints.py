"""Chooses the endpoints that a host avoids while the overlay does not reach some host. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection

from proto.objects_pb2 import Endpoint


def avoided_tasks(ready: Collection[Endpoint], is_own: Callable[[Endpoint], bool]) -> set[str]:
    """Returns the ids of the tasks that get no traffic from this host.

    Other hosts avoid the tasks of an unreachable host, and that host uses only its own. A service that would be left
    without a task keeps them all: a call that may fail is better than one that must.
    """
    is_cut_off = any(each.unreachable and is_own(each) for each in ready)
    usable = {each.task_id for each in ready if (is_own(each) if is_cut_off else not each.unreachable)}
    served = {each.service_id for each in ready if each.task_id in usable}
    return {each.task_id for each in ready if each.service_id in served} - usable
