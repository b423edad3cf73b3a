"""Reports a service's image that is outdated, or that the leader has failed to pull. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.problems import Problem
from daemon.monitoring.health.topics.service_health import ServiceProblem
from daemon.state.tasks.lifecycle import pending
from daemon.state.tenants import advice_on, tenant_of
from daemon.workloads.images.missing.plan import awaited_images
from proto import objects_pb2 as objects
from proto.alerts_pb2 import AlertSettings
from proto.image_updates_pb2 import ImageUpdate
from spec import alerts as names


def outdated_image_problems(service: objects.Service, update: ImageUpdate | None) -> Iterator[Problem]:
    image = service.spec.container.image
    level = service.spec.alerts.outdated_image
    if update is None or (update.image, update.running_digest) != (image, service.image_digest):
        update = ImageUpdate(problem="it is not checked yet")
    tags = [update.newer_tag * (level >= AlertSettings.OUTDATED_MINOR)]
    tags += [update.newer_major_tag * (level >= AlertSettings.OUTDATED_MAJOR)]
    if newer := " and ".join(filter(None, tags)):
        yield Problem(names.IMAGE_OUTDATED, service, f"{image} is followed by {newer}", "change the tag, and deploy")
    elif update.new_digest:
        yield Problem(names.IMAGE_OUTDATED, service, f"{image} has a new digest", "fairway deploy --pull always")
    elif update.problem:
        yield Problem(names.IMAGE_OUTDATED, service, excused=True)


def with_failed_pull(problem: ServiceProblem, service: objects.Service, context: HealthContext) -> ServiceProblem:
    """Adds the registry's answer to the problem of a task that waits for its image."""
    if context.pull_failures and problem.task is not None and pending(problem.task):
        for name in awaited_images(context.store, service):
            if failure := context.pull_failures.get((tenant_of(service), name)):
                advice = "correct the image's name, or the login with `fairway registry login`; the leader keeps trying"
                message = f"{problem.message}; the last pull failed: {failure}"
                return replace(problem, message=message, advice=advice_on(service, advice))
    return problem
