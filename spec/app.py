"""Converts a Compose project in long syntax into an `AppSpec`, and validates an `AppSpec` from any source.

The `settle_` functions fill in or resolve values that depend on several keys, once all keys have been read.
A network's or volume's `shared_name` is its Compose `name`, by which other apps refer to it.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `at` is the key being checked, and
collects its errors.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.rules.container_rules import REMOTE_FILE_SYSTEMS
from spec.files import settle_files
from spec.http.service import CLUSTER_ROUTES_MAX, check_routes_together
from spec.http.tracing import APP_TRACING
from spec.kinds import Choice, Custom, Flag, Pairs, Text, choice_schema, entries, ignored, one_of, text_of
from spec.network import DEFAULT_NETWORK, clash
from spec.placement import has_restart_policy
from spec.problems import Diagnostics, KeyPath, Path, Problem
from spec.service import ServiceContext, check_service, read_service
from spec.sharing import BRIDGE_MODES, owner_of_tasks, settle_containers
from spec.table import EXTENSION, Field, Table, why_unknown
from spec.template_keys import settle_templates
from spec.volumes import backup_policies, storage
from spec.volumes.options import settle_volume_options, volume_options_problem
from spec.volumes.users import check_volume_users

DEFAULT_TENANT = "default"
BRIDGE_NETWORK = "bridge"
SERVICES_MAX = 500
# A single change to the cluster's state must hold all of an app's services, and their previous versions.
APP_BYTES_MAX = 960 << 10
_READ_BYTES_MAX = APP_BYTES_MAX * 3 // 2  # past this, the other services are not worth reading
SERVICE_BYTES_MAX = 512 << 10  # limited because each task has a copy of the settings
_TOP_KEYS = frozenset({"name", "services", "networks", "volumes", "configs", "secrets", EXTENSION})
NAME_RULE = "use at most 63 lower-case letters, digits, - and _, with a letter or digit at both ends"
_APP_NAME = re.compile(r"[a-z0-9](?:[a-z0-9_-]{0,61}[a-z0-9])?")
_RESOURCE_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,126}")
SHARED_NAME = Text(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,126}", what="a name (letters, digits, _, . and -)")


def app_name_problem(name: str) -> str:
    """Returns why `name` is not a valid app or tenant name, or "" if it is valid."""
    return "" if _APP_NAME.fullmatch(name) else NAME_RULE


def part_name_problem(name: str) -> str:
    """Returns why `name` is not a valid network or volume name, or "" if it is valid."""
    return (
        "" if _RESOURCE_NAME.fullmatch(name) else f"{name!r} is not a name (letters, digits, _, . and -, at most 127)"
    )


def service_count_problem(count: int) -> str:
    """Returns why an app cannot have so many services, or "" if it can."""
    return f"has {count} services; the limit is {SERVICES_MAX}" if count > SERVICES_MAX else ""


def _read_external(value: Any, resource: Any, at: KeyPath) -> None:
    resource.external = bool(value) if isinstance(value, dict) else Flag().parse(value)


def _read_ipv6(value: Any, network: Any, at: KeyPath) -> None:
    network.ipv6_disabled = not Flag().parse(value)
    # Nonzero if the file asks for IPv6. The CLI replaces the 1 with the key's line number.
    network.ipv6_wanted_line = 0 if network.ipv6_disabled else 1


_SIZE_ADVICE = "put long texts into configs, or divide the app"
_LAN_HINT = "tasks have no addresses in their hosts' LAN; publish ports, or use x-fairway.floating_addresses"
_DRIVER_HINTS = {"macvlan": _LAN_HINT, "ipvlan": _LAN_HINT, "host": "use network_mode", "none": "use network_mode"}


def _driver_kind(allowed: tuple[str, ...]) -> Custom:
    def fill(value: Any, resource: Any, at: KeyPath) -> None:
        if (name := text_of(value)) not in ("", "default", *allowed):
            at.refuse(f"{name!r} is not supported by Fairway ({_DRIVER_HINTS.get(name, 'leave it out')})")

    return Custom(fill, schema=choice_schema([*allowed]))


def _check_volume_options(volume: Any, at: KeyPath) -> None:
    if problem := volume_options_problem(volume.driver_options):
        at.refuse(problem)


def _read_volume_driver(value: Any, volume: Any, at: KeyPath) -> None:
    if (name := text_of(value)) not in ("", "default", *storage.DRIVERS):
        at.refuse(f"{name!r} is not supported by Fairway (use {one_of(storage.DRIVERS)})")
    elif name in storage.DRIVERS and name != storage.LOCAL:
        volume.storage.driver = name


def _check_storage(volume: Any, at: KeyPath) -> None:
    storage.check_together(volume.storage, at)
    volume_at = KeyPath(at.findings, at.path[:-1])
    is_shared = volume.storage.driver == storage.SHARED
    if volume.external:
        at.refuse("has no effect together with external; set it where the volume is defined")
    elif is_shared and volume.driver_options.get("type") not in REMOTE_FILE_SYSTEMS:
        volume_at["driver"].refuse(f"needs driver_opts with the type {one_of(REMOTE_FILE_SYSTEMS)}")
    elif volume.driver_options and not is_shared:
        at.refuse("does not apply to a volume that driver_opts mount from elsewhere")


def _read_ipv4(value: Any, network: Any, at: KeyPath) -> None:
    if not Flag().parse(value):
        at.refuse("is not supported by Fairway (every task has an IPv4 address)")


def _read_ipam(value: Any, network: Any, at: KeyPath) -> None:
    if entries(value, at).get("config"):
        at.warn("has no effect: Fairway assigns addresses, and those that services ask for lead to their tasks too")


_COMMON_FIELDS = (
    Field(
        "external",
        "",
        Custom(_read_external, schema=Flag.schema),
        "Use that of [another app](compose.md#networks-and-volumes-of-other-apps)",
    ),
    Field("name", "shared_name", SHARED_NAME, "Name for [other apps](compose.md#networks-and-volumes-of-other-apps)"),
)
NETWORK = Table(
    *_COMMON_FIELDS,
    Field("driver", "", _driver_kind(("overlay", "bridge")), "No effect. Every network spans all hosts"),
    Field("internal", "internal", Flag(), "As in Docker: no external access"),
    Field(
        "enable_ipv6",
        "",
        Custom(_read_ipv6, schema=Flag.schema),
        "`false`: no IPv6 between members; `true`: nginx gets their IPv6 addresses too",
    ),
    Field("labels", "labels", Pairs(), "As in Docker"),
    Field("enable_ipv4", "", Custom(_read_ipv4, schema=Flag.schema), "Only `true`"),
    Field("ipam", "", Custom(_read_ipam, schema={"type": ["object", "null"]}), "No effect: Fairway assigns addresses"),
    Field("driver_opts", "", ignored("networks have no driver"), "No effect"),
    Field(
        "attachable",
        "",
        Custom(lambda value, network, at: None, schema=Flag.schema),
        "No effect. Every network is attachable",
    ),
    Field(
        "x-fairway.default",
        "closed",
        Choice({"open": False, "closed": True}),
        "`closed`: members need a [policy](policies.md#closed-networks) to connect to each other",
        needs_value=True,
    ),
)
VOLUME = Table(
    *_COMMON_FIELDS,
    Field(
        "driver",
        "",
        Custom(_read_volume_driver, schema=choice_schema(storage.DRIVERS)),
        "See [storage](storage.md#choose-a-driver)",
    ),
    Field(
        "driver_opts",
        "driver_options",
        Pairs(),
        "Options of the driver, or a [network, tmpfs or bind mount](volumes.md#network-volumes)",
        rule=_check_volume_options,
    ),
    Field("labels", "labels", Pairs(), "As in Docker"),
    Field(
        "x-fairway",
        "storage",
        backup_policies.VolumeKeys(),
        "See [storage](storage.md#options) and [backups](data-backups.md)",
        rule=_check_storage,
    ),
    backup_policies.POLICY_OF_VOLUME,
)


APP = Table(
    Field(
        "x-fairway.on_failure",
        "roll_back_on_failure",
        Choice({"stop": False, "rollback": True}),
        "`rollback`: a [release](releases.md#when-a-release-fails) that fails anywhere is taken back everywhere",
        needs_value=True,
    ),
    Field(
        "x-fairway.tracing",
        "",
        APP_TRACING,
        "Give the requests of all routes and the mesh IDs, and send [spans](requests.md#traces)",
        needs_value=True,
    ),
)


def read_app(data: Mapping[str, Any], findings: Diagnostics, values: Mapping[Path, str]) -> control.AppSpec:
    """Converts a Compose project in long syntax into an app, reporting errors to `findings`.

    `values` holds the content of secrets and configs that use `environment`, keyed like ("secrets", "password").
    """
    root = KeyPath(findings)
    for key in data.keys() - _TOP_KEYS:
        if problem := why_unknown(key, _TOP_KEYS, root):
            root[key].refuse(problem)
            findings.unknown_keys.add((key,))
    app = control.AppSpec(name=text_of(data.get("name")))
    for section, table, resources in (("networks", NETWORK, app.networks), ("volumes", VOLUME, app.volumes)):
        for name, definition in entries(data.get(section), root[section]).items():
            resource: Any = resources[name]
            resource.SetInParent()
            key_path = root[section][name]
            table.read(definition, resource, key_path)
            if table is VOLUME:
                storage.take_driver_options(resource.driver_options, resource.storage, key_path["driver_opts"])
            if resource.external:
                for key in _given_keys(definition) - {"name", "external"}:
                    key_path[key].refuse("has no effect together with external; set it in the app that defines it")
            if not resource.external and resource.shared_name == f"{app.name}_{name}":
                resource.ClearField("shared_name")  # this is the default name
    services = entries(data.get("services"), root["services"])
    size = 0
    for name, definition in services.items():
        key_path = root["services"][name]
        read_service(definition, app.services[name], key_path)
        if (size := size + app.services[name].ByteSize()) > _READ_BYTES_MAX:
            _refuse_size(f"over {_READ_BYTES_MAX >> 10}", root)
            return app
        if not app.services[name].container.image and "build" in _given_keys(definition):
            app.services[name].container.image = f"{app.name}-{name}"
        labels = entries(entries(definition, key_path).get("deploy"), key_path["deploy"]).get("labels")
        if labels:
            Pairs().fill(labels, app.service_labels[name], "values", key_path["deploy"]["labels"])
        if _uses_bridge_mode(definition) and not app.services[name].networks:
            join_bridge(app, app.services[name])
        if DEFAULT_NETWORK in app.services[name].networks and DEFAULT_NETWORK not in app.networks:
            app.networks[DEFAULT_NETWORK].SetInParent()
    APP.read({EXTENSION: data.get(EXTENSION)}, app, root)  # after the services, for which it has defaults
    settle_containers(app, root["services"])
    settle_templates(app, root)
    _resolve_dependencies(app, services, root["services"])
    settle_files(app, data, root, values)
    return app


def _uses_bridge_mode(service: Any) -> bool:
    return isinstance(service, dict) and (service.get("network_mode") or "") in BRIDGE_MODES


def join_bridge(app: control.AppSpec, spec: objects.ServiceSpec) -> None:
    """Attaches a service to the equivalent of Docker's `bridge` network.

    That provides an interface, outside access and published ports. The app's default network is used, unless it is
    internal, closed (traffic needs a policy) or belongs to another app.
    """
    name = DEFAULT_NETWORK
    # The lookup creates the network if it is missing.
    while (network := app.networks[name]).internal or network.external or network.closed:
        name = BRIDGE_NETWORK if name == DEFAULT_NETWORK else f"{name}_"
    if name not in spec.networks:
        spec.networks.append(name)


def _given_keys(value: Any) -> set[str]:
    """Returns the non-empty keys, except x- keys. Empty values are defaults added by the Compose loader."""
    return {key for key, child in value.items() if child and not key.startswith("x-")} if value else set()


def _resolve_dependencies(app: control.AppSpec, services: Mapping[str, Any], at: KeyPath) -> None:
    """Drops optional dependencies on undefined services, and ensures that awaited services can complete.

    A service whose completion is awaited runs once if it has no restart policy, as in Compose.
    """
    for name, spec in app.services.items():
        depends_on = services[name].get("depends_on")
        for dependency in list(spec.depends_on):
            dependency_name = dependency.service
            if dependency_name not in app.services:
                options = depends_on.get(dependency_name) if isinstance(depends_on, dict) else None
                if isinstance(options, dict) and options.get("required") is False:
                    spec.depends_on.remove(dependency)
            elif dependency.condition == objects.Dependency.CONDITION_COMPLETED:
                _ensure_can_complete(
                    app.services[dependency_name],
                    services[dependency_name],
                    at[name]["depends_on"][dependency_name],
                    dependency_name,
                )


def _ensure_can_complete(spec: objects.ServiceSpec, definition: Mapping[str, Any], at: KeyPath, name: str) -> None:
    if spec.restart.condition != objects.RestartPolicy.CONDITION_ANY:
        return
    if has_restart_policy(definition):
        at.refuse(
            f'waits for {name!r} to complete, but that restarts whenever it ends; give it restart: "no" or on-failure'
        )
    else:
        spec.restart.condition = objects.RestartPolicy.CONDITION_NONE


def check_app(app: control.AppSpec, warnings: list[Problem] | None = None) -> list[Problem]:
    """Returns all errors that can be found without the cluster's state, and appends warnings to `warnings`."""
    findings = Diagnostics(warnings=[] if warnings is None else warnings)
    root = KeyPath(findings)
    for key, name in (("name", app.name), ("tenant", app.tenant or DEFAULT_TENANT)):
        if _APP_NAME.fullmatch(name) is None:
            root[key].refuse(f"{name!r} cannot be the name of the {'app' if key == 'name' else key}: {NAME_RULE}")
    if not app.services:
        root["services"].refuse("has no services")
    if problem := service_count_problem(len(app.services)):
        root["services"].refuse(problem)
        return findings.problems
    route_count = sum(len(route.hosts) or 1 for spec in app.services.values() for route in spec.http.routes)
    if route_count > CLUSTER_ROUTES_MAX:
        root["services"].refuse(
            f"have {route_count} routes, counted for each host name; the limit is {CLUSTER_ROUTES_MAX}"
        )
        return findings.problems
    for section, table, resources in (("networks", NETWORK, app.networks), ("volumes", VOLUME, app.volumes)):
        for name in sorted(resources):
            if problem := part_name_problem(name):
                root[section][name].refuse(problem)
            table.check(resources[name], root[section][name])
    app = settle_volume_options(app, root)
    for name in sorted(app.services):
        key_path = root["services"][name]
        if _APP_NAME.fullmatch(name) is None:
            key_path.refuse(f"{name!r} cannot be the name of a service: {NAME_RULE}")
        check_service(ServiceContext(app, name, app.services[name]), key_path)
        if (size := app.services[name].ByteSize()) > SERVICE_BYTES_MAX:
            key_path.refuse(
                f"has {size >> 10} KiB of settings; the limit is {SERVICE_BYTES_MAX >> 10} KiB: {_SIZE_ADVICE}"
            )
    if (size := app.ByteSize()) > APP_BYTES_MAX:
        _refuse_size(str(size >> 10), root)
    check_volume_users(app, root["services"])
    _check_ports(app, root["services"])
    check_routes_together(app, root["services"])
    _check_cycles(app, root["services"])
    return findings.problems


def _refuse_size(kibibytes: str, root: KeyPath) -> None:
    root["services"].refuse(
        f"have {kibibytes} KiB of settings together; the limit is {APP_BYTES_MAX >> 10} KiB: {_SIZE_ADVICE}"
    )


def _check_ports(app: control.AppSpec, at: KeyPath) -> None:
    """Checks that no two services publish the same port.

    Host-mode ports may overlap, because the scheduler keeps their tasks on different hosts.
    """
    published: dict[tuple[str, int], list[tuple[str, objects.PortSpec]]] = {}
    for name in sorted(app.services):
        for index, port in enumerate(app.services[name].ports):
            if not port.published:
                continue
            publishers = published.setdefault((port.protocol, port.published), [])
            for other_service, other_port in publishers:
                both_in_host_mode = port.mode == other_port.mode == objects.PortSpec.MODE_HOST
                if other_service != name and not both_in_host_mode and clash(port, other_port):
                    at[name]["ports"][index].refuse(
                        f"publishes {port.published}/{port.protocol}, as services.{other_service} does"
                    )
                    break
            publishers.append((name, port))


def needed_services(spec: objects.ServiceSpec) -> Iterator[tuple[str, str]]:
    """Yields (Compose key, service name) for each service that this one depends on."""
    for dependency in spec.depends_on:
        yield "depends_on", dependency.service
    key, owner = owner_of_tasks(spec)
    if owner:
        yield key, owner


def _check_cycles(app: control.AppSpec, at: KeyPath) -> None:
    visited: set[str] = set()
    for start in sorted(app.services):
        path: list[str] = []
        stack: list[tuple[str, str, bool]] = [(start, "", False)]
        while stack:
            name, key, is_exit = stack.pop()
            if is_exit:
                visited.add(path.pop())
            elif name in path:
                cycle = " -> ".join([*path[path.index(name) :], name])
                at[path[-1]][key].refuse(f"depends on itself: {cycle}")
            elif name not in visited and name in app.services:
                path.append(name)
                stack.append((name, "", True))
                stack += [
                    (dependency, dependency_key, False)
                    for dependency_key, dependency in needed_services(app.services[name])
                ]
