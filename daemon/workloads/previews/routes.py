"""Ends a preview's routes for a host name once a permanent app has that name. Pure.

The preview would have been refused those routes had it come second (checks.py).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, MutableSequence
from copy import deepcopy

from daemon.state.draft import Draft
from daemon.state.network.routes import may_have_routes
from proto import control_pb2 as control
from proto.http_pb2 import Route
from proto.objects_pb2 import App, Service
from raft.store import Store
from raft.view import caller_view


def previews_giving_way(store: Store, app: control.AppSpec, only: Collection[str] = ()) -> list[Service]:
    """Returns copies, without the app's host names, of the previews' services that have them and that the caller may
    deploy. `only`: the app's services that are deployed, if not all."""
    tenant = app.tenant
    specs = (spec for name, spec in app.services.items() if not only or name in only)
    hosts = {host for spec in specs for route in spec.http.routes for host in route.hosts}
    changed = []
    for service in caller_view(store).table(Service).where(may_have_routes) if hosts else ():
        if service.meta.tenant != tenant or service.app == app.name or service.removing:
            continue
        owner = store.table(App).unique("name", (tenant, service.app))
        if owner is not None and owner.lifetime_ms and hosts & _hosts_of(service):
            changed.append(after := deepcopy(service))
            _remove_hosts(after.spec.http.routes, hosts)
            _remove_hosts(after.transition.kept_http.routes, hosts)
    return changed


def plan_giving_way(draft: Draft, services: Iterable[Service]) -> list[str]:
    """Drafts the result of `previews_giving_way`, and returns the warnings about it.

    It is the last step of a deploy, since the others take every changed service for one of the app.
    """
    warnings = set()
    for after in services:
        before = draft.store.get(Service, after.meta.id)
        assert before is not None
        lost_hosts = _hosts_of(before) - _hosts_of(after)
        warnings |= {f"the preview {after.app} no longer answers for {host}" for host in lost_hosts}
        draft.edit(before).CopyFrom(after)
    return sorted(warnings)


def _hosts_of(service: Service) -> set[str]:
    return {host for route in (*service.spec.http.routes, *service.transition.kept_http.routes) for host in route.hosts}


def _remove_hosts(routes: MutableSequence[Route], hosts: Collection[str]) -> None:
    for index in reversed(range(len(routes))):
        if left := [host for host in routes[index].hosts if host not in hosts]:
            routes[index].hosts[:] = left
        elif routes[index].hosts:
            del routes[index]
