"""Lists an app's releases, and describes the differences between two of them. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy

from daemon.state.releases import key_of, previous_release, release_number_of, releases_of, with_retiring
from daemon.state.services import is_job
from daemon.state.tasks import alive, assigned
from daemon.workloads.deploy.diff import image_change, spec_changes
from daemon.workloads.releases.outcome import GOING, outcome_of
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.releases_pb2 import ListReleasesReply, Release, ReleasedService
from raft.store import Store
from spec.kinds import Pairs

Change = control.ServiceChange


def list_releases(store: Store, app: objects.App) -> ListReleasesReply:
    releases = releases_of(store, app)
    reply = ListReleasesReply(app=app, releases=map(_summary, releases))
    if not releases:
        return reply
    reply.previous = (previous_release(releases) or Release()).number
    for name, service in sorted(with_retiring(store, app).items()):
        reply.services.add(service=name, numbers=_running_releases(store, releases, service))
    return reply


def verdict_on(store: Store, app: objects.App, number: int) -> Release:
    """Returns the stored outcome of a release. One that is no longer kept counts as unfinished."""
    found = store.table(Release).unique("name", (*key_of(app), str(number))) or Release(state=Release.STATE_UNFINISHED)
    return Release(
        number=number,
        state=found.state,
        message=found.message,
        changed=found.changed,
        rolled_back=found.rolled_back,
        roll_back_on_failure=found.roll_back_on_failure,
    )


def unproven_services(store: Store, app: objects.App, now_unix_ms: int) -> Sequence[str]:
    """Returns the services that the current release has changed, as long as its outcome is open."""
    for release in releases_of(store, app)[:1]:
        if release.state == Release.STATE_GOING and outcome_of(store, app, release, now_unix_ms) == GOING:
            return release.changed
    return ()


def _summary(release: Release) -> Release:
    short = deepcopy(release)
    for name, released in release.services.items():
        container = objects.ContainerSpec(image=released.spec.container.image, files=released.spec.container.files)
        short.services[name].spec.CopyFrom(objects.ServiceSpec(container=container, replicas=released.spec.replicas))
    return short


def _running_releases(store: Store, releases: Sequence[Release], service: objects.Service) -> list[int]:
    """Returns the releases of the service's tasks that have a host, or that of its next task if there is none."""
    tasks = () if is_job(service.spec) else store.table(objects.Task).by("service", service.meta.id)
    generations = {task.generation for task in tasks if alive(task) and assigned(task)}
    generations = generations or {service.transition.kept_generation or service.generation}
    return sorted({release_number_of(releases, service, generation) for generation in generations}, reverse=True)


def release_changes(before: Release, after: Release) -> control.PlanAppReply:
    """Describes what a deploy of `after` changes in `before`. Both must have their variables opened."""
    reply = control.PlanAppReply(
        networks_created=sorted(set(after.networks) - set(before.networks)),
        networks_removed=sorted(set(before.networks) - set(after.networks)),
    )
    for name in sorted({*before.services, *after.services}):
        was = before.services.get(name)
        now = after.services.get(name)
        change = reply.changes.add(service=name)
        change.replicas_before, change.replicas_after = (
            (released or ReleasedService()).spec.replicas for released in (was, now)
        )
        if was is None or now is None:
            change.action = Change.CREATE if was is None else Change.REMOVE
            continue
        reasons, quiet_reasons = spec_changes(was.spec, now.spec)
        reasons += image_change(was.spec, was.image_digest, now.spec, now.image_digest)
        change.reasons.extend([*reasons, *Pairs().changes("label", was.labels, now.labels), *quiet_reasons])
        if change.reasons or change.replicas_before != change.replicas_after:
            change.action = Change.UPDATE if change.reasons else Change.SCALE
    return reply
