"""Undoes what one deploy changed in a region. It never removes a volume."""

from __future__ import annotations

import secrets
from dataclasses import dataclass, field
from typing import TextIO

from cli.commands.inspect import fetch
from cli.connection import Cluster
from cli.failure import EXIT_OK, CommandFailed
from cli.printing import output
from cli.printing.jobs import is_job
from cli.printing.releases import rollback_notes
from cli.progress.live import Live
from cli.progress.releases import follow_rollback, list_releases
from cli.progress.rollouts import Following
from cli.regions import is_not_found
from proto import control_pb2
from proto.objects_pb2 import Service
from proto.releases_pb2 import Release, RollBackAppRequest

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


@dataclass
class RegionRollback:
    """Remembers an app as it is before a deploy, to return to that. `left` says what could not be undone."""

    cluster: Cluster
    region: str
    app: str
    stream: TextIO
    left: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.before = services_of(self.cluster, self.app)
        self._release = fetch(self.cluster, "app", self.app).apps[0].release if self.before else 0
        self._reply: control_pb2.DeployAppReply | None = None
        self._restored: dict[str, int] = {}  # single services, with the store's revision from which each is back

    def begin(self, deployed: control_pb2.DeployAppReply, reason: str) -> None:
        """Asks for all changes, which the region then carries out by itself."""
        try:
            if not self.before or deployed.app.release < 2:
                self._restore_services(deployed)
            elif deployed.app.release != self._release:
                self._restore_release(deployed, reason)
        except CommandFailed as failure:
            self.left.append(str(failure))
        self.left += [f"volume {name} keeps its new settings" for name in deployed.plan.volumes_changed]

    def wait(self, timeout_ms: int) -> None:
        """Waits until the earlier versions run. Raises KeyboardInterrupt."""
        try:
            if self._reply is not None:
                heading = f"Rolling back {self.app} in {self.region} to release {self._reply.back_to}."
                print("\n".join([heading, *rollback_notes(self._reply)]), file=self.stream)
                if follow_rollback(self.cluster, self._reply, timeout_ms, self.stream) != EXIT_OK:
                    raise KeyboardInterrupt
            for name, revision in self._restored.items():
                tasks = control_pb2.ListTasksRequest(app=self.app, service=name, all=True)
                following = Following(f"rollback {self.app}/{name}", tasks, revision, services={name})
                done = f"Rolled back {self.app}/{name} in {self.region}"
                if following.follow(self.cluster, timeout_ms, Live(self.stream), done) != EXIT_OK:
                    raise KeyboardInterrupt
        except CommandFailed as failure:
            self.left.append(str(failure))

    def _restore_release(self, deployed: control_pb2.DeployAppReply, reason: str) -> None:
        """Rolls the release back, unless the region has done so. It refuses if another deploy has followed."""
        number, listing = deployed.app.release, list_releases(self.cluster, self.app)
        request = RollBackAppRequest(app=self.app, failed_release=number, failure=reason)
        request.request_id = secrets.token_hex(13)
        had_failed = any(each.number == number - 1 and each.state == Release.STATE_FAILED for each in listing.releases)
        request.to_release = listing.previous if had_failed and listing.previous else number - 1
        self._reply = self.cluster.ask(f"rollback {self.app}", repeatable=True).RollBackApp(request)
        for warning in self._reply.plan.warnings:
            output.warn(f"{self.region}: {warning}")
        scaled = {each.service for each in deployed.plan.changes if each.replicas_before != each.replicas_after}
        for name, service in services_of(self.cluster, self.app).items():
            if name in scaled and name in self.before and not (service.skipped or is_job(service)):
                _restore_scale(self.cluster, self.before[name], service)  # a release does not know of `fairway scale`

    def _restore_services(self, deployed: control_pb2.DeployAppReply) -> None:
        """Undoes each change by itself, for a new app or a cluster that is too old for releases."""
        now = services_of(self.cluster, self.app)
        if any(service.deployed > deployed.app.generation for service in now.values()):
            self.left.append(f"{self.app} has been deployed again since, and stays as it is")
            return
        for change in deployed.plan.changes:
            if change.action == Change.REMOVE:
                self.left.append(f"{self.app}/{change.service} was removed; deploy the earlier files to have it back")
            elif change.action != Change.UNCHANGED and change.service in now:
                try:
                    self._restore_service(now[change.service])
                except CommandFailed as failure:
                    self.left.append(str(failure))

    def _restore_service(self, service: Service) -> None:
        name = service.meta.name
        was, full = self.before.get(name), f"{self.app}/{name}"
        if was is None:
            self.cluster.ask(f"remove {full}").RemoveService(control_pb2.RemoveServiceRequest(service=full))
            print(f"Removing {full} in {self.region}, where it was new; volumes are kept", file=self.stream)
        elif service.spec.job.once:
            self.left.append(f"job {full} stays as it is: a rollback would run its earlier version")
        else:
            service, self._restored[name] = _restore(self.cluster, was, service)
            if kept := _differences(was, service):
                self.left.append(f"{full} keeps its new {', '.join(kept)}")


def _restore(cluster: Cluster, was: Service, service: Service) -> tuple[Service, int]:
    full, revision = f"{was.app}/{was.meta.name}", 0
    is_back = service.rollout.generation == service.generation and service.rollout.back_to  # by its failure_action
    if service.generation != was.generation and not is_back:
        request = Steer(service=full, action=Steer.ROLL_BACK, to_revision=was.generation)
        reply = cluster.ask(f"roll back {full}").SteerRollout(request)
        service, revision = reply.service, reply.revision
    return _restore_scale(cluster, was, service), revision


def _restore_scale(cluster: Cluster, was: Service, service: Service) -> Service:
    if service.spec.replicas == was.spec.replicas or service.spec.HasField("autoscale"):
        return service
    request = control_pb2.ScaleServiceRequest(service=f"{was.app}/{was.meta.name}", replicas=was.spec.replicas)
    return cluster.ask(f"scale {request.service}", repeatable=True).ScaleService(request).service


def _differences(was: Service, service: Service) -> list[str]:
    """Settings that need no new tasks are not part of a revision."""
    names = (each.name for each in was.spec.DESCRIPTOR.fields)
    return [name for name in names if getattr(was.spec, name) != getattr(service.spec, name)]
