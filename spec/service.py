"""Lists all fields of a service, in the order in which they are read, compared and documented.

The `settle_` functions fill in values that depend on several keys, once all keys have been read.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `at` is the key being checked, and
collects its errors.
"""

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
from spec.kinds import Custom, Flag, Pairs, choice_schema, entries, text_of
from spec.lifecycle import LIFECYCLE
from spec.logging import LOGS
from spec.metrics import METRICS
from spec.network import NETWORK
from spec.placement import GLOBAL_KINDS, PLACEMENT, RESTART_DELAY_MS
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


def _skip_key(value: Any, message: Any, at: KeyPath) -> None:
    """Skips a key that is read elsewhere."""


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
        Custom(_skip_key, schema={"type": "object", "additionalProperties": choice_schema(["ship", "seed", "data"])}),
        "How to deploy a [project file](project-files.md): `ship`, `seed` or `data` for each path",
    ),
    Field("deploy.labels", "", Custom(_skip_key, schema=Pairs.schema), "Labels of the service"),
    Field("profiles", "", Custom(_skip_key, schema={"type": "array", "items": {"type": "string"}}), "As in Compose"),
    Field(
        "build",
        "",
        Custom(_skip_key, schema={"type": ["string", "object"]}),
        "[Built](images.md#build) on your machine and loaded into the cluster",
    ),
    Field("attach", "", Custom(_skip_key, schema=Flag.schema), "No effect. Use `fairway logs`"),
    *WITHOUT_EFFECT,
    hints=HINTS,
)


@dataclass(frozen=True, slots=True)
class ServiceContext:
    """Gives a field's rule access to the whole service and its app."""

    app: control.AppSpec
    name: str
    spec: objects.ServiceSpec


_CLEARED_IF_EMPTY: tuple[Literal["placement", "precedence"], ...] = ("placement", "precedence")


def read_service(value: Any, spec: objects.ServiceSpec, at: KeyPath) -> None:
    """Fills `spec` from one service in the file, which must be in Compose's long syntax."""
    spec.replicas = 1
    spec.container.stop_grace_ms = container.STOP_GRACE_MS
    spec.restart.delay_ms = RESTART_DELAY_MS
    spec.resources.SetInParent()
    settings = {key: setting for key, setting in entries(value, at).items() if setting is not None}
    if str(settings.get("oom_score_adj")).startswith("-"):
        at["oom_score_adj"].warn(
            "has no effect below 0: tasks cannot protect themselves from the kernel's out-of-memory killer"
        )
        del settings["oom_score_adj"]
    SERVICE.read(settings, spec, at)
    _drop_ports_on_host_network(spec, at)
    deploy = entries(settings.get("deploy"), at["deploy"])
    _clear_global_replicas(spec, settings, deploy, at)
    settle_job(spec, settings, at)
    settle_replicas(spec, "scale" in settings or "replicas" in deploy, at)
    settle_zones(spec, "scale" in settings or "replicas" in deploy)
    _convert_cpu_quota(spec, settings, at)
    _convert_swap_limit(spec, settings, at)
    for name in _CLEARED_IF_EMPTY:
        if not getattr(spec, name).ListFields():  # the file only repeats the defaults
            spec.ClearField(name)


def check_service(context: ServiceContext, at: KeyPath) -> None:
    """Runs all checks of a service that need no cluster state."""
    SERVICE.check(context.spec, at, context)
    check_secret_variables(context.spec.container, at)
    if not context.spec.container.image:
        at.refuse("has no image")


def _clear_global_replicas(
    spec: objects.ServiceSpec, settings: Mapping[str, Any], deploy: Mapping[str, Any], at: KeyPath
) -> None:
    """Clears a global service's replica count. A count in a file is rejected; one in an API message is ignored."""
    if spec.kind not in GLOBAL_KINDS:
        return
    spec.replicas = 0
    for count, key_path in ((settings.get("scale"), at["scale"]), (deploy.get("replicas"), at["deploy"]["replicas"])):
        if count is not None:
            key_path.refuse("has no effect with a global mode, which runs one task on each host")


def _drop_ports_on_host_network(spec: objects.ServiceSpec, at: KeyPath) -> None:
    """Drops published ports, with a warning, if the service uses the host's network. Docker does the same."""
    published = [port for port in spec.ports if port.published]
    if spec.container.host_network and published:
        at["ports"].warn("has no effect with network_mode: host, which opens all ports of the service on its host")
        for port in published:
            spec.ports.remove(port)


def _convert_cpu_quota(spec: objects.ServiceSpec, settings: Mapping[str, Any], at: KeyPath) -> None:
    """Converts `cpu_quota`, the CPU time per period, to a CPU limit."""
    if str(settings.get("cpu_quota")) == "-1":  # no limit
        return
    if "cpu_quota" not in settings:
        if spec.container.shares.cpu_period_us and not spec.resources.cpu_limit_millis:
            at["cpu_period"].refuse("has no effect without a limit; add cpus or cpu_quota")
        return
    if spec.resources.cpu_limit_millis:
        at["cpu_quota"].refuse("cannot be combined with cpus")
        return
    try:
        quota_us = MICROSECONDS.parse(settings["cpu_quota"])
    except ValueError as error:
        at["cpu_quota"].refuse(str(error))
        return
    period_us = spec.container.shares.cpu_period_us or CPU_PERIOD_US_MAX // 10
    spec.resources.cpu_limit_millis = max(1, quota_us * 1000 // period_us)


def _convert_swap_limit(spec: objects.ServiceSpec, settings: Mapping[str, Any], at: KeyPath) -> None:
    """Derives the swap limit from `memswap_limit`, which is memory plus swap, as in Docker. 0 means unset."""
    at = at["memswap_limit"]
    limit_bytes = spec.resources.memory_limit_bytes
    try:
        text = text_of(settings.get("memswap_limit")).strip()
        total_bytes = -1 if text == "-1" else values.size_bytes(text or "0")
    except ValueError as error:
        at.refuse(str(error))
        return
    if not total_bytes or (total_bytes < 0 and not limit_bytes):  # without a memory limit, swap is unlimited anyway
        return
    if not limit_bytes:
        at.refuse("has no effect without a memory limit; add deploy.resources.limits.memory")
    elif 0 < total_bytes < limit_bytes:
        at.refuse("is less than the memory limit, which it includes")
    else:
        spec.container.shares.swap_bytes = total_bytes - limit_bytes if total_bytes > 0 else -1
