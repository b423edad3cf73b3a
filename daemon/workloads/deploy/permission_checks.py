"""Refuses a deploy that needs host access which no operator has allowed, and says how to allow it. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from copy import deepcopy
from dataclasses import replace

from daemon.node.errors import Kind, Refused
from daemon.state import constraints
from daemon.state.permissions import (
    ALL_CAPABILITIES,
    CAPABILITY,
    KIND_NAMES,
    LIMITED,
    PATHS,
    HostAccess,
    Requester,
    applies,
    confines,
    covers,
    denied_on_node,
    permissions_of,
    required_access,
)
from daemon.state.tenants import Strictness, host_refusal
from daemon.workloads.deploy.docker_socket import socket_advice
from daemon.workloads.deploy.implied_permissions import missing_implied_permissions
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.rules.container_rules import UNCONFINED
from raft.store import Store
from spec.app import DEFAULT_TENANT
from spec.volumes.remotes import remote_warnings
from storage.bind_mounts import is_docker_socket, is_harmless

SHOWN_MAX = 50
# Their power does not end at the namespaces of a container (capabilities(7)).
HOST_CAPABILITIES = (ALL_CAPABILITIES, "SYS_ADMIN", "SYS_MODULE", "SYS_RAWIO", "DAC_READ_SEARCH", "BPF")


def check_earlier_versions(store: Store, app: control.AppSpec, running: Mapping[str, objects.Service]) -> None:
    """Checks the services of a rollback that need host access which their running versions do not have."""

    def needs_more(name: str) -> bool:
        has = required_access(running[name].spec.container) if name in running else ()
        return any(access not in has for access in required_access(app.services[name].container))

    check_permissions(store, app, list(filter(needs_more, app.services)), "roll back")


def check_permissions(
    store: Store, app: control.AppSpec, names: Collection[str] | None = None, command: str = "deploy"
) -> None:
    """Raises Refused (DENIED) with all that is missing for the services, each with the command that allows it."""
    nodes = list(store.table(objects.Node))
    permissions = permissions_of(store)
    missing: list[str] = []
    allowing: list[tuple[HostAccess, Requester, str]] = []
    of_app = Requester.deploying(store, app.tenant, app.name, "")
    for name in sorted(app.services if names is None else names):
        spec = app.services[name]
        requester = replace(of_app, service=name)
        node, lacking = _closest_host(nodes, spec, requester, permissions)
        for access in lacking:
            missing.append(f"service {name} wants to {access.description}")
            allowing.append((access, requester, node if access.kind in PATHS and len(nodes) > 1 else ""))
        for missing_permission in missing_implied_permissions(store, app, name):
            if not missing_permission.tolerated:
                missing.append(f"service {name} wants to {missing_permission.ask.description}")
                allowing.append((missing_permission.ask, requester, ""))
    if not missing:
        return
    commands = [
        host_access.command(asker, node)
        for host_access, asker, node in allowing
        if not any(
            covers(other, host_access) and other != host_access and place == node for other, _, place in allowing
        )
    ]
    lines = ["no host allows this yet:", *(f"  {line}" for line in missing[:SHOWN_MAX])]
    if len(missing) > SHOWN_MAX:
        lines.append(f"  and {len(missing) - SHOWN_MAX} more")
    lines += [
        f"to allow this, run the following and {command} again:",
        *(f"  {line}" for line in list(dict.fromkeys(commands))[:SHOWN_MAX]),
    ]
    raise Refused("\n".join(lines), Kind.DENIED)


def settle_confinement(store: Store, app: control.AppSpec) -> control.AppSpec:
    """Drops the profile "unconfined" if the cluster confines no task by default. It has no effect there, and would
    make an unchanged file look like a change of its services."""
    unconfined = [name for name, spec in app.services.items() if spec.container.apparmor_profile == UNCONFINED]
    if not unconfined or any(confines(cluster) for cluster in store.table(objects.Cluster)):
        return app
    if (app.tenant or DEFAULT_TENANT) in Strictness(store):
        return app
    settled = deepcopy(app)
    for name in unconfined:
        settled.services[name].container.apparmor_profile = ""
    return settled


def _closest_host(
    nodes: Sequence[objects.Node],
    spec: objects.ServiceSpec,
    requester: Requester,
    permissions: Sequence[objects.Permission],
) -> tuple[str, list[HostAccess]]:
    """Returns the name of the host that lacks the fewest of the service's permissions, and those it lacks."""
    asked = required_access(spec.container)
    if not asked or not nodes:
        return "", []
    wanted = constraints.parse_all(spec.constraints)
    nodes = [node for node in nodes if not host_refusal(node, requester.tenant)] or nodes
    possible = [node for node in nodes if constraints.first_refusal(wanted, node) is None] or nodes
    found = []
    for node in possible:
        missing = denied_on_node(node, asked, requester, permissions)
        if not missing:
            return "", []
        found.append((node.meta.name, missing))
    return min(found, key=lambda item: (len(item[1]), item[0]))


def unlimited_warnings(store: Store, app: control.AppSpec, name: str) -> Iterator[str]:
    """Yields a warning for each kind of host access that is granted only because no operator has limited it."""
    asked = [access for access in required_access(app.services[name].container) if access.kind in LIMITED]
    if not asked or (requester := Requester.deploying(store, app.tenant, app.name, name)).is_strict:
        return
    decided = {
        permission.kind for permission in permissions_of(store) if applies(permission, requester, permission.node_id)
    }
    for host_access in asked:
        if host_access.kind not in decided and (
            host_access.kind != CAPABILITY or host_access.value in HOST_CAPABILITIES
        ):
            yield (
                f"it may {host_access.description}, "
                f"as may every service until `fairway allow limit {KIND_NAMES[host_access.kind]}`"
            )


def permission_warnings(spec: objects.ServiceSpec) -> Iterator[str]:
    """Yields warnings about mounts that will not behave exactly as the file says."""
    for mount in spec.container.mounts:
        if mount.kind == objects.Mount.KIND_REMOTE:
            yield from remote_warnings(mount)
        if mount.kind == objects.Mount.KIND_BIND and is_harmless(mount.source) and not mount.read_only:
            yield f"{mount.source} of its host is mounted read-only"
        if mount.kind == objects.Mount.KIND_BIND and is_docker_socket(mount.source):
            yield (
                f"{mount.source} is there only where Docker runs too, after `fairway allow mount {mount.source}`: "
                f"{socket_advice(spec.container.image)}"
            )
