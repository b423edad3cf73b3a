"""Which apps and services a command is about: by name, or by the Compose file of the folder that one is in."""

from __future__ import annotations

from collections.abc import Sequence

from cli.connection import Cluster
from cli.failure import EXIT_USAGE, CommandFailed
from proto import control_pb2


def list_apps(cluster: Cluster) -> Sequence[control_pb2.AppView]:
    reply = cluster.read("list apps").ListApps(control_pb2.ListAppsRequest())
    return sorted(reply.apps, key=lambda view: view.app.meta.name)


def list_services(cluster: Cluster, operation: str, app: str = "") -> Sequence[control_pb2.ServiceView]:
    """Those of an app, or all; by app and name."""
    request = control_pb2.ListServicesRequest(app=app)
    reply = cluster.read(operation).ListServices(request)
    return sorted(reply.services, key=lambda view: (view.service.app, view.service.meta.name))


def or_app_here(cluster: Cluster, operation: str, targets: Sequence[str]) -> list[str]:
    """The targets; where there are none, the app of this folder's Compose file. Raises CommandFailed, which names the
    apps there are."""
    if targets:
        return [*targets]
    from cli.compose_files import app_here  # takes longer to load than all the rest of `ps`

    here, apps = app_here(), [view.app.meta.name for view in list_apps(cluster)]
    if here in apps:
        return [here]
    why = f"the app {here} of this folder is not deployed" if here else "this folder has no Compose file"
    there = f"the apps are {', '.join(apps)}" if apps else "there are no apps yet"
    raise CommandFailed(operation, f"name an app, service or task: {why}, and {there}", EXIT_USAGE)


def full_name(view: control_pb2.ServiceView) -> str:
    return f"{view.service.app}/{view.service.meta.name}"


def one_service(cluster: Cluster, operation: str, name: str) -> control_pb2.ServiceView:
    """Raises CommandFailed where none has this name, or several."""
    found = cluster.read(operation).ListServices(control_pb2.ListServicesRequest(service=name)).services
    if not found:
        raise CommandFailed(operation, "there is no such service; see 'fairway ls' and 'fairway ps'")
    if len(found) > 1:
        names = ", ".join(sorted(map(full_name, found)))
        raise CommandFailed(operation, f"several services have this name; choose one of {names}")
    return found[0]


def release_number(option: str, text: str) -> int:
    """Raises CommandFailed."""
    if not (text.isascii() and text.isdigit() and len(text) < 19 and int(text)):
        raise CommandFailed(option, f"{text!r} is not the number of a release", EXIT_USAGE)
    return int(text)
