"""Ends a preview's routes for a host name once a permanent app has that name. Pure.

The preview would have been refused those routes had it come second (checks.py).
"""

from __future__ import annotations

from collections.abc import Collection, MutableSequence

from daemon.state.draft import Draft
from daemon.state.network.routes import may_have_routes
from proto import control_pb2 as control
from proto.http_pb2 import Route
from proto.objects_pb2 import App, Service
from raft.view import caller_view


def take_hosts_from_previews(draft: Draft, tenant: str, app: control.AppSpec) -> list[str]:
    """Changes the previews that the caller may deploy, and returns the warnings about that."""
    apps = draft.store.table(App)
    hosts = {host for spec in app.services.values() for route in spec.http.routes for host in route.hosts}
    warnings = set()
    for service in caller_view(draft.store).table(Service).where(may_have_routes) if hosts else ():
        owner = apps.unique("name", (service.meta.tenant, service.app))
        if owner is None or not owner.lifetime_ms or service.meta.tenant != tenant or service.app == app.name:
            continue
        routes = (*service.spec.http.routes, *service.transition.kept_http.routes)
        taken = hosts.intersection(host for route in routes for host in route.hosts)
        if taken and not service.removing:
            edited = draft.edit(service)
            _remove_hosts(edited.spec.http.routes, taken)
            _remove_hosts(edited.transition.kept_http.routes, taken)
            warnings |= {f"the preview {service.app} no longer answers for {host}" for host in taken}
    return sorted(warnings)


def _remove_hosts(routes: MutableSequence[Route], hosts: Collection[str]) -> None:
    for index in reversed(range(len(routes))):
        if left := [host for host in routes[index].hosts if host not in hosts]:
            routes[index].hosts[:] = left
        elif routes[index].hosts:
            del routes[index]
