"""Undoes what one deploy changed in a region. It never removes a volume."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TextIO

from cli.connection import Cluster
from cli.failure import EXIT_OK, CommandFailed
from cli.progress.live import Live
from cli.progress.releases import list_releases
from cli.progress.rollouts import Following
from cli.regions import is_not_found
from proto import control_pb2
from proto.objects_pb2 import Service

Change = control_pb2.ServiceChange
Steer = control_pb2.SteerRolloutRequest


def services_of(cluster: Cluster, app: str) -> dict[str, Service]:
    try:
        reply = cluster.read(f"list the services of {app}").ListServices(control_pb2.ListServicesRequest(app=app))
    except CommandFailed as failure:
        if is_not_found(failure):
            return {}
        raise
    return {view.service.meta.name: view.service for view in reply.services if not view.service.removing}


def roll_back(
    cluster: Cluster,
    region: str,
    before: Mapping[str, Service],
    deployed: control_pb2.DeployAppReply,
    timeout_ms: int,
    stream: TextIO,
) -> list[str]:
    """Waits until the earlier versions run. Returns what is not as it was, in words."""
    app, left = deployed.app.meta.name, []
    changes = [each for each in deployed.plan.changes if each.action != Change.UNCHANGED]
    try:
        now = services_of(cluster, app)
    except CommandFailed as failure:
        return [str(failure)]
    if any(service.deployed > deployed.app.generation for service in now.values()):
        if _was_taken_back(cluster, deployed):
            return []
        return [f"{app} has been deployed again since, and stays as it is"]
    restored: dict[str, int] = {}  # with the store's revision from which each is
    for change in changes:
        name, was, service = change.service, before.get(change.service), now.get(change.service)
        full = f"{app}/{name}"
        try:
            if change.action == Change.REMOVE:
                left.append(f"{full} was removed; deploy the earlier files to have it back")
            elif service is None:
                continue
            elif was is None:
                cluster.ask(f"remove {full}").RemoveService(control_pb2.RemoveServiceRequest(service=full))
                print(f"Removing {full} in {region}, where it was new; volumes are kept", file=stream)
            elif service.spec.job.once:
                left.append(f"job {full} stays as it is: a rollback would run its earlier version")
            else:
                service, restored[name] = _restore(cluster, was, service)
                if kept := _differences(was, service):
                    left.append(f"{full} keeps its new {', '.join(kept)}")
        except CommandFailed as failure:
            left.append(str(failure))
    for name, revision in restored.items():
        tasks = control_pb2.ListTasksRequest(app=app, service=name, all=True)
        following = Following(f"rollback {app}/{name}", tasks, revision, services={name})
        try:
            if following.follow(cluster, timeout_ms, Live(stream), f"Rolled back {app}/{name} in {region}") != EXIT_OK:
                raise KeyboardInterrupt
        except CommandFailed as failure:
            left.append(str(failure))
    return left + [f"volume {name} keeps its new settings" for name in deployed.plan.volumes_changed]


def _was_taken_back(cluster: Cluster, deployed: control_pb2.DeployAppReply) -> bool:
    """Whether the app's own `on_failure: rollback` has undone the deploy, and that has worked."""
    try:
        releases = list_releases(cluster, deployed.app.meta.name).releases if deployed.app.release else []
    except CommandFailed:
        return False
    return any(each.number == deployed.app.release + 1 and each.back_to and not each.message for each in releases[:1])


def _restore(cluster: Cluster, was: Service, service: Service) -> tuple[Service, int]:
    full, revision = f"{was.app}/{was.meta.name}", 0
    is_back = service.rollout.generation == service.generation and service.rollout.back_to  # by its failure_action
    if service.generation != was.generation and not is_back:
        request = Steer(service=full, action=Steer.ROLL_BACK, to_revision=was.generation)
        reply = cluster.ask(f"roll back {full}").SteerRollout(request)
        service, revision = reply.service, reply.revision
    if service.spec.replicas != was.spec.replicas:
        scale = control_pb2.ScaleServiceRequest(service=full, replicas=was.spec.replicas)
        service = cluster.ask(f"scale {full}", repeatable=True).ScaleService(scale).service
    return service, revision


def _differences(was: Service, service: Service) -> list[str]:
    """Settings that need no new tasks are not part of a revision."""
    names = (field.name for field in was.spec.DESCRIPTOR.fields)
    return [name for name in names if getattr(was.spec, name) != getattr(service.spec, name)]
