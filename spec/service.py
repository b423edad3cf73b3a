"""All fields of a service, in the order in which they are read, compared and documented."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.rules.container_rules import CPU_PERIOD_US_MAX
from spec import container, values
from spec.alerts import ALERTS
from spec.balance import BALANCE
from spec.container import KERNEL, MICROSECONDS, RIGHTS, RUNNING
from spec.devices import DEVICES
from spec.exports import EXPORT
from spec.health import HEALTH
from spec.http.service import HTTP
from spec.jobs import KIND, settle_job
from spec.kinds import Flag, Own, Pairs, entries, text_of, word_of
from spec.lifecycle import LIFECYCLE
from spec.logging import LOGS
from spec.metrics import METRICS
from spec.network import NETWORK
from spec.placement import FOLLOWING, PLACEMENT, RESTART_DELAY_MS
from spec.problems import KeyPath
from spec.resources import RESOURCES
from spec.rollout import ROLLOUT
from spec.scaling import SCALING, settle_replicas
from spec.secret_variables import SECRET_VARIABLES, check_secret_variables
from spec.sharing import SHARING
from spec.single_task import SINGLE_TASK
from spec.table import Field, Table
from spec.volumes.backups import BACKUP_HOOKS
from spec.volumes.mounts import MOUNTS
from spec.without_effect import WITHOUT_EFFECT
from spec.zones import ZONES, settle_zones

# Keys of the Compose Specification that Fairway does not support, and what to write instead.
HINTS = {
    **container.HINTS,
    "develop": "only for development on one machine",
    "models": "use an image that serves the model",
    "provider": "only containers are supported",
    "volumes_from": "list the volumes in volumes",
    "deploy.resources.reservations.generic_resources": "use devices",
}


def _nothing(value: Any, message: Any, at: KeyPath) -> None:
    """Of keys that are read before, or beside the service."""


SERVICE = Table(
    *RUNNING,
    container.DEVICES,
    *RIGHTS,
    *MOUNTS,
    SECRET_VARIABLES,
    *NETWORK,
    *HEALTH,
    *LIFECYCLE,
    *KIND,
    *PLACEMENT,
    *ZONES,
    *RESOURCES,
    *KERNEL,
    *DEVICES,
    *SHARING,
    *SINGLE_TASK,
    *LOGS,
    *ROLLOUT,
    *SCALING,
    METRICS,
    *BALANCE,
    HTTP,
    EXPORT,
    ALERTS,
    BACKUP_HOOKS,
    Field(
        "x-fairway.mounts",
        "",
        Own(_nothing, schema={"type": "object", "additionalProperties": word_of(["ship", "seed", "data"])}),
        "How to deploy a [project file](project-files.md): `ship`, `seed` or `data` for each path",
    ),
    Field("deploy.labels", "", Own(_nothing, schema=Pairs.schema), "Labels of the service"),
    Field("profiles", "", Own(_nothing, schema={"type": "array", "items": {"type": "string"}}), "As in Compose"),
    Field(
        "build",
        "",
        Own(_nothing, schema={"type": ["string", "object"]}),
        "[Built](images.md#build) on your machine and loaded into the cluster",
    ),
    Field("attach", "", Own(_nothing, schema=Flag.schema), "No effect. Use `fairway logs`"),
    *WITHOUT_EFFECT,
    hints=HINTS,
)


@dataclass(frozen=True, slots=True)
class Whole:
    """What a rule may look at."""

    app: control.AppSpec
    name: str
    spec: objects.ServiceSpec


_ONLY_WHERE_SET: tuple[Literal["placement", "precedence"], ...] = ("placement", "precedence")


def read_service(value: Any, spec: objects.ServiceSpec, at: KeyPath) -> None:
    """Fills `spec` with one service as the file has it, in the long forms of Compose."""
    spec.replicas = 1
    spec.container.stop_grace_ms = container.STOP_GRACE_MS
    spec.restart.delay_ms = RESTART_DELAY_MS
    spec.resources.SetInParent()
    said = {key: each for key, each in entries(value, at).items() if each is not None}
    if str(said.get("oom_score_adj")).startswith("-"):
        at["oom_score_adj"].warn(
            "has no effect below 0: tasks cannot protect themselves from the kernel's out-of-memory killer"
        )
        del said["oom_score_adj"]
    SERVICE.read(said, spec, at)
    _settle_ports(spec, at)
    deploy = entries(said.get("deploy"), at["deploy"])
    _settle_kind(spec, said, deploy, at)
    settle_job(spec, said, at)
    settle_replicas(spec, "scale" in said or "replicas" in deploy, at)
    settle_zones(spec, "scale" in said or "replicas" in deploy)
    _settle_quota(spec, said, at)
    _settle_swap(spec, said, at)
    for name in _ONLY_WHERE_SET:
        if not getattr(spec, name).ListFields():  # the file says what holds without it
            spec.ClearField(name)


def check_service(whole: Whole, at: KeyPath) -> None:
    """Everything that can be said without looking at the cluster."""
    SERVICE.check(whole.spec, at, whole)
    check_secret_variables(whole.spec.container, at)
    if not whole.spec.container.image:
        at.refuse("has no image")


def _settle_kind(spec: objects.ServiceSpec, said: Mapping[str, Any], deploy: Mapping[str, Any], at: KeyPath) -> None:
    """A service with one task on each host has no number of its own. In a message it is passed over."""
    if spec.kind not in FOLLOWING:
        return
    spec.replicas = 0
    for given, place in ((said.get("scale"), at["scale"]), (deploy.get("replicas"), at["deploy"]["replicas"])):
        if given is not None:
            place.refuse("has no effect with a global mode, which runs one task on each host")


def _settle_ports(spec: objects.ServiceSpec, at: KeyPath) -> None:
    """As in Docker: with the host's network there is nothing to publish."""
    published = [port for port in spec.ports if port.published]
    if spec.container.host_network and published:
        at["ports"].warn("has no effect with network_mode: host, which opens all ports of the service on its host")
        for port in published:
            spec.ports.remove(port)


def _settle_quota(spec: objects.ServiceSpec, said: Mapping[str, Any], at: KeyPath) -> None:
    """CPU time within each period is another word for a limit."""
    if str(said.get("cpu_quota")) == "-1":  # no limit
        return
    if "cpu_quota" not in said:
        if spec.container.shares.cpu_period_us and not spec.resources.cpu_limit_millis:
            at["cpu_period"].refuse("has no effect without a limit; add cpus or cpu_quota")
        return
    if spec.resources.cpu_limit_millis:
        at["cpu_quota"].refuse("cannot be combined with cpus")
        return
    try:
        quota_us = MICROSECONDS.parse(said["cpu_quota"])
    except ValueError as error:
        at["cpu_quota"].refuse(str(error))
        return
    period_us = spec.container.shares.cpu_period_us or CPU_PERIOD_US_MAX // 10
    spec.resources.cpu_limit_millis = max(1, quota_us * 1000 // period_us)


def _settle_swap(spec: objects.ServiceSpec, said: Mapping[str, Any], at: KeyPath) -> None:
    """Docker's number is memory and swap together; 0 says nothing."""
    at, limit_bytes = at["memswap_limit"], spec.resources.memory_limit_bytes
    try:
        text = text_of(said.get("memswap_limit")).strip()
        both_bytes = -1 if text == "-1" else values.size_bytes(text or "0")
    except ValueError as error:
        at.refuse(str(error))
        return
    if not both_bytes or (both_bytes < 0 and not limit_bytes):  # without a limit there is no bound anyway
        return
    if not limit_bytes:
        at.refuse("has no effect without a memory limit; add deploy.resources.limits.memory")
    elif 0 < both_bytes < limit_bytes:
        at.refuse("is less than the memory limit, which it includes")
    else:
        spec.container.shares.swap_bytes = both_bytes - limit_bytes if both_bytes > 0 else -1
