"""Defines `pid`, `ipc` and `network_mode`.

With these, a task shares namespaces with its host, or with another service's task of the same replica number.

The service whose namespaces are joined is called their "owner".

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `at` is the key being checked, and
collects its errors.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from proto import objects_pb2 as objects
from proto.rules.container_rules import SHIM_PREFIX, ipc_sysctl
from spec.kinds import Custom, Schema, Text, text_of, yes_or_no
from spec.problems import KeyPath
from spec.rollout import JOBS
from spec.table import Field

SERVICE_PREFIX = "service:"
CONTAINER_PREFIX = "container:"
BRIDGE_MODES = ("", "bridge", "default")


def owner_of(text: str) -> str:
    """Returns "db" for "service:db", or "" if no service is named.

    Returns "container:NAME" unchanged, to be resolved once all services are read.
    """
    if text.startswith(CONTAINER_PREFIX):
        return text
    return text.removeprefix(SERVICE_PREFIX) if text.startswith(SERVICE_PREFIX) else ""


def settle_containers(app: Any, at: KeyPath) -> None:
    """Resolves each "container:NAME" to a service, by `container_name` or the default name APP-SERVICE-1."""
    for name, spec in app.services.items():
        for holder, field, key in (
            (spec.container.sharing, "processes", "pid"),
            (spec.container.sharing, "ipc", "ipc"),
            (spec.container, "network_of", "network_mode"),
        ):
            container = getattr(holder, field).removeprefix(CONTAINER_PREFIX)
            if container == getattr(holder, field):
                continue
            owners = [
                other
                for other, other_spec in app.services.items()
                if container in (other_spec.container_name, f"{app.name}-{other}-1", f"{app.name}_{other}_1")
            ]
            setattr(holder, field, owners[0] if owners else "")
            if not owners:
                at[name][key].refuse(f"names the container {container!r}, and no service here has that container_name")


def _namespace_kind(sharing_field: str, host_field: str, private_modes: tuple[str, ...]) -> Custom:
    def fill(value: Any, spec: Any, at: KeyPath) -> None:
        text = text_of(value)
        if owner := owner_of(text):
            setattr(spec.container.sharing, sharing_field, owner)
        elif text == "host":
            setattr(spec.container, host_field, True)
        elif text not in private_modes:
            at.refuse(f'{text!r} is not host, private or "service:NAME"')

    return Custom(fill, schema={"type": "string"})


def _read_network_mode(value: Any, spec: Any, at: KeyPath) -> None:
    mode = text_of(value)
    if mode in BRIDGE_MODES:
        return  # spec/app.py gives it a network
    if owner := owner_of(mode):
        spec.container.network_of = owner
    elif mode not in ("host", "none"):
        at.refuse(f'{mode!r} is not bridge, host, none or "service:NAME"')
        return
    spec.container.host_network = mode == "host"
    if mode == "none" and spec.networks:
        at.refuse("is none, so the service cannot have networks")


def _owners(spec: Any) -> dict[str, str]:
    """Maps each of `pid`, `ipc` and `network_mode` that names a service to that service."""
    container = spec.container
    owners = {"pid": container.sharing.processes, "ipc": container.sharing.ipc, "network_mode": container.network_of}
    return {key: owner for key, owner in owners.items() if owner}


def owner_of_tasks(spec: Any) -> tuple[str, str]:
    """Returns the key and name of the service whose namespaces the tasks join, or two empty strings."""
    return next(iter(_owners(spec).items()), ("", ""))


def _rule(key: str) -> Callable[[Any, KeyPath], None]:
    def rule(context: Any, at: KeyPath) -> None:
        if owner_of_tasks(context.spec)[0] == key:  # check only once, at the first key that names a service
            _check(context, at)

    return rule


def _check(context: Any, at: KeyPath) -> None:
    spec = context.spec
    app = context.app
    owners = _owners(spec)
    owner = next(iter(owners.values()))
    if len({*owners.values()}) > 1:
        at.refuse(" and ".join(f"{key} names {name}" for key, name in owners.items()) + "; they must name one service")
        return
    if owner == context.name:
        at.refuse("names the service itself")
    elif owner not in app.services:
        at.refuse(f"names the service {owner!r}, which the file does not define")
    else:
        _check_owner(spec, app.services[owner], owner, at)
    if spec.HasField("stateful"):
        at.refuse(f"cannot be set for a stateful service: its tasks run where those of {owner} are")
    if spec.container.isolation.runtime.startswith(SHIM_PREFIX):
        at.refuse(f"cannot be set with the shim {spec.container.isolation.runtime}")
    if "ipc" in owners and spec.container.shm_size_bytes:
        at.refuse(f"shares the /dev/shm of {owner}: set shm_size there")
    if "network_mode" in owners:
        _check_network(spec, owner, at)
    for sysctl in sorted(spec.container.sysctls):
        if ("ipc" in owners and ipc_sysctl(sysctl)) or ("network_mode" in owners and sysctl.startswith("net.")):
            at.refuse(f"shares what {sysctl} sets with {owner}: set it there")


def _check_network(spec: Any, owner: str, at: KeyPath) -> None:
    if spec.networks or spec.container.host_network:
        at.refuse(f"shares the network of {owner}, so the service cannot have networks")
    if any(port.published for port in spec.ports):
        at.refuse(f"shares the network of {owner}: publish the ports there")


def _check_owner(spec: Any, owner_spec: objects.ServiceSpec, name: str, at: KeyPath) -> None:
    if next_owner := owner_of_tasks(owner_spec)[1]:
        at.refuse(f"names {name!r}, which shares with {next_owner!r}: name that one")
    if spec.kind in JOBS or owner_spec.kind in JOBS:
        at.refuse("is not for jobs")
    elif spec.kind != owner_spec.kind:
        at.refuse(f"names {name!r}: one of the two has a task on each host, and the other has not")
    if spec.container.isolation != owner_spec.container.isolation:
        at.refuse(f"names {name!r}, which has another runtime or userns_mode")
    if spec.precedence.priority > owner_spec.precedence.priority:
        at.refuse(f"names {name!r}, which has a lower priority")
    if spec.precedence.group and spec.precedence.group == owner_spec.precedence.group:
        at.refuse(f"names {name!r}, which starts first, and the group {spec.precedence.group} starts at once")


def _check_host_network(context: Any, at: KeyPath) -> None:
    container = context.spec.container
    if context.spec.networks:
        at.refuse("is host, so the service cannot have networks")
    for name in sorted(container.sysctls):
        if name.startswith("net."):
            at.refuse(f"is host, so the sysctl {name} belongs to the host")


def _flag() -> Custom:
    """Returns the value type for a flag that another `Field` with the same key sets."""
    return Custom(lambda value, spec, at: None, formatter=yes_or_no, none="no")


_TEXT: Schema = {"type": "string"}
SHARING = (
    Field(
        "pid",
        "",
        _namespace_kind("processes", "host_processes", ("", "private")),
        "`service:NAME` for a [sidecar](hooks-and-sidecars.md#sidecars). `host` needs a [permission](permissions.md)",
    ),
    Field(
        "ipc",
        "",
        _namespace_kind("ipc", "host_ipc", ("", "private", "shareable")),
        "`service:NAME` for a [sidecar](hooks-and-sidecars.md#sidecars). `host` needs a [permission](permissions.md)",
    ),
    Field(
        "network_mode",
        "",
        Custom(_read_network_mode, schema=_TEXT),
        "`bridge`: as in Docker, but on the app's [default network](compose.md#dockers-own-networks). `none`, or "
        "`service:NAME` for a [sidecar](hooks-and-sidecars.md#sidecars). `host` needs "
        "a [permission](permissions.md); the service then has no virtual IP, published ports or DNS name",
    ),
    Field("pid", "container.host_processes", _flag(), label="processes of the host"),
    Field("ipc", "container.host_ipc", _flag(), label="IPC of the host"),
    Field("network_mode", "container.host_network", _flag(), label="host network", rule=_check_host_network),
    Field("pid", "container.sharing.processes", Text(), label="processes shared with", rule=_rule("pid")),
    Field("ipc", "container.sharing.ipc", Text(), label="IPC shared with", rule=_rule("ipc")),
    Field("network_mode", "container.network_of", Text(), label="network shared with", rule=_rule("network_mode")),
    # A deploy sets this on a service whose network another service joins.
    Field("network_mode", "container.network_shared", _flag(), label="network shared by others"),
)
