"""Defines the network fields of a service: ports, networks and DNS.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). With `restarts=False`, a change replaces
no tasks. `at` is the key being checked, and collects its errors.
"""

from __future__ import annotations

import re
from collections import defaultdict
from typing import Any

from proto import objects_pb2 as objects
from proto.rules.addresses import IpAddress, parse_address
from spec.kinds import (
    Choice,
    Custom,
    Integer,
    Kind,
    Schema,
    Text,
    TextList,
    choice_schema,
    elements,
    entries,
    ignored,
    one_of,
    set_changes,
    text_of,
)
from spec.problems import KeyPath
from spec.table import Field

PROTOCOLS = ("tcp", "udp", "sctp")
PORTS_MAX = 1000  # per service
NETWORKS_MAX = 256  # per service
HOST_GATEWAY = "host-gateway"  # in extra_hosts, stands for the host that runs the task
DEFAULT_NETWORK = "default"
NAME_SERVERS_MAX = 3
SEARCH_DOMAINS_MAX = 6
FLOATING_MAX = 8
MODES = {"ingress": objects.PortSpec.MODE_INGRESS, "host": objects.PortSpec.MODE_HOST}
ENDPOINT_MODES = {"vip": objects.ENDPOINT_MODE_VIP, "dnsrr": objects.ENDPOINT_MODE_DNSRR}
ANY_PORT = (32_768, 60_999)  # Linux's default ephemeral ports (ip_local_port_range)
_PORT_KEYS = frozenset({"target", "published", "protocol", "mode", "host_ip", "name", "app_protocol"})
_LABEL = r"[A-Za-z0-9_](?:[A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
DNS_NAME = rf"(?=.{{1,253}}$){_LABEL}(?:\.{_LABEL})*"
_PORT_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,60}[A-Za-z0-9])?")


def clash(port: objects.PortSpec, other: objects.PortSpec) -> bool:
    """Returns whether both publish the same port on overlapping addresses."""
    if port.published_last or other.published_last:
        return False  # another port of the range can be chosen
    if not port.published or (port.published, port.protocol) != (other.published, other.protocol):
        return False
    return port.host_ip == other.host_ip or not port.host_ip or not other.host_ip


def format_port(port: objects.PortSpec) -> str:
    """Formats a port, such as "8080 to 80/tcp"."""
    location = f" at {port.host_ip}" if port.host_ip else ""
    location += " of the task's host" if port.mode == objects.PortSpec.MODE_HOST else ""
    number = f"{port.published}-{port.published_last}" if port.published_last else str(port.published)
    published = f"{number}{location} to " if port.published else ""
    return f"{published}{port.target}/{port.protocol}"


def address_of(text: str) -> IpAddress | None:
    try:
        return parse_address(text)
    except ValueError:
        return None


def address_problem(text: str) -> str:
    return "" if address_of(text) else f"{text!r} is not an IP address"


def _read_ports(value: Any, spec: Any, at: KeyPath) -> None:
    seen = {port.SerializeToString() for port in spec.ports}
    for key_path, entry in elements(value, at):
        try:
            ports = _parse_port(entry if isinstance(entry, dict) else {"target": entry}, key_path)
        except ValueError as error:
            key_path.refuse(str(error))
            continue
        for port in ports:
            if (content := port.SerializeToString()) not in seen:
                seen.add(content)
                key_path.became("ports", len(spec.ports))
                spec.ports.append(port)


def _parse_port(value: dict[str, Any], at: KeyPath) -> list[objects.PortSpec]:
    for key in value.keys() - _PORT_KEYS:
        if not key.startswith("x-"):
            at[key].refuse("is not supported by Fairway")
    targets = port_range(text_of(value.get("target")))
    common = objects.PortSpec(
        protocol=text_of(value.get("protocol")).lower() or "tcp",
        mode=Choice(MODES).parse(value.get("mode") or "ingress"),
        name=text_of(value.get("name")),
    )
    published = port_range(text_of(value.get("published"))) if value.get("published") not in (None, "") else []
    if host_ip := text_of(value.get("host_ip")).removeprefix("[").removesuffix("]"):
        address = address_of(host_ip)
        if address is None:
            raise ValueError(f"{host_ip!r} is not an IP address of hosts")
        common.host_ip = "" if address.is_unspecified else str(address)
        if address.version == 6 and address.is_loopback:
            at.warn(f"{address} stands for 127.0.0.1: hosts publish to themselves over IPv4 only")
            common.host_ip = "127.0.0.1"
    if len(targets) == 1 and (len(published) > 1 or (not published and (host_ip or at.findings.picks_ports))):
        first, last = (published[0], published[-1]) if published else ANY_PORT
        common.target = targets[0]
        common.published = first
        common.published_last = last
        return [common]
    if not published:
        if common.mode == objects.PortSpec.MODE_HOST:
            raise ValueError("needs a published port with mode: host")
        at.warn("is not published; to publish it, write HOST:CONTAINER")
        published = [0] * len(targets)
    if len(published) != len(targets):
        raise ValueError(f"has {len(published)} published ports and {len(targets)} targets; each needs its own")
    ports = []
    for number, target in zip(published, targets, strict=True):
        port = objects.PortSpec(target=target, published=number)
        port.MergeFrom(common)
        ports.append(port)
    return ports


def _read_expose(value: Any, spec: Any, at: KeyPath) -> None:
    """Reads `expose`: ports that are load-balanced on the service's virtual IP but not published."""
    known_targets: dict[str, set[int]] = defaultdict(set)
    for port in spec.ports:
        known_targets[port.protocol].add(port.target)
    for key_path, entry in elements(value, at):
        if len(spec.ports) > PORTS_MAX:
            key_path.refuse(f"is beyond the limit of {PORTS_MAX} ports")
            return
        text, slash, protocol = text_of(entry).partition("/")
        protocol = protocol.lower() if slash else "tcp"
        try:
            targets = port_range(text)
        except ValueError as error:
            key_path.refuse(str(error))
            continue
        for target in sorted(set(targets) - known_targets[protocol]):
            known_targets[protocol].add(target)
            key_path.became("ports", len(spec.ports))
            spec.ports.add(protocol=protocol, target=target)


def port_range(text: str) -> list[int]:
    """Parses "8000-8002" as [8000, 8001, 8002]. Raises ValueError."""
    first, dash, last = text.strip().partition("-")
    numbers = [int(part) if part.isascii() and part.isdigit() else 0 for part in (first, last if dash else first)]
    if not all(0 < number < 65_536 for number in numbers):
        raise ValueError(f"{text!r} is not a port between 1 and 65535")
    if numbers[1] < numbers[0] or numbers[1] - numbers[0] >= PORTS_MAX:
        raise ValueError(f"{text!r} is not a range of at most {PORTS_MAX} ports")
    return list(range(numbers[0], numbers[1] + 1))


def _check_ports(value: Any, at: KeyPath) -> None:
    if len(value) > PORTS_MAX:
        at.refuse(f"has {len(value)} ports; the limit is {PORTS_MAX}")
        return
    seen: dict[tuple[str, int], list[objects.PortSpec]] = {}
    for index, port in enumerate(value):
        key_path = at[index]
        if port.protocol not in PROTOCOLS:
            key_path.refuse(f"{port.protocol!r} is not {one_of(PROTOCOLS)}")
        if port.published_last and not port.published <= port.published_last < 65_536:
            key_path.refuse(f"{port.published}-{port.published_last} is not a range of ports")
        if not 0 < port.target < 65_536 or port.published >= 65_536:
            key_path.refuse(f"{port.published}:{port.target} is not between 1 and 65535")
        if port.name and _PORT_NAME.fullmatch(port.name) is None:
            key_path.refuse(f"{port.name!r} is not the name of a port; use letters, digits and '-', at most 62")
        if not port.published:
            continue
        same_number_ports = seen.setdefault((port.protocol, port.published), [])
        if any(clash(port, other) for other in same_number_ports):
            key_path.refuse(f"publishes {port.published}/{port.protocol} a second time")
        same_number_ports.append(port)
        address = address_of(port.host_ip) if port.host_ip else None
        if port.host_ip and address is None:
            key_path.refuse(f"{port.host_ip!r} is not an IP address of hosts")
        elif address is not None and address.version == 6 and address.is_loopback:
            key_path.refuse("hosts publish to themselves over IPv4 only; use 127.0.0.1")


def _check_published(context: Any, at: KeyPath) -> None:
    spec = context.spec
    for index, port in enumerate(spec.ports):
        if not port.published:
            continue
        if not spec.networks:
            at[index].refuse(f"publishes {port.published}/{port.protocol}, but the service has no network")
        elif spec.endpoint_mode == objects.ENDPOINT_MODE_DNSRR and port.mode != objects.PortSpec.MODE_HOST:
            at[index].refuse(
                f"publishes {port.published}/{port.protocol} on every host, which endpoint_mode dnsrr does not do; use "
                "mode: host, or endpoint_mode: vip"
            )


class Ports(Custom):
    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        return set_changes(label, old, new, format_port) or [f"{label}s changed"]


_ONE_INTERFACE = "a task has one interface, eth0, for all its networks"
_WITHOUT_EFFECT = {
    "priority": _ONE_INTERFACE,
    "gw_priority": _ONE_INTERFACE,
    "interface_name": _ONE_INTERFACE,
    "driver_opts": "networks have no driver",
    "mac_address": "Fairway assigns addresses",
    "link_local_ips": "Fairway assigns addresses; ipv4_address and ipv6_address lead to a task too",
}


def _read_networks(value: Any, spec: Any, at: KeyPath) -> None:
    if isinstance(value, list):
        value = {text_of(entry): None for entry in value}
    existing_networks = set(spec.networks)
    for name, entry in entries(value, at).items():
        if name not in existing_networks:
            spec.networks.append(name)
        for key, setting in entries(entry, at[name]).items():
            if key == "aliases":
                spec.network_aliases[name].values.extend(
                    text_of(alias) for _, alias in elements(setting, at[name][key])
                )
            elif key in ("ipv4_address", "ipv6_address"):
                address = text_of(setting)
                spec.fixed_addresses[name].values.append(str(address_of(address) or address))
            elif key in _WITHOUT_EFFECT:
                ignored(_WITHOUT_EFFECT[key]).fill(setting, spec, "", at[name][key])
            elif not key.startswith("x-"):
                at[name][key].refuse("is not supported by Fairway")


def _check_networks(context: Any, at: KeyPath) -> None:
    if len(context.spec.networks) > NETWORKS_MAX:
        at.refuse(f"has {len(context.spec.networks)} networks; the limit is {NETWORKS_MAX}")
        return
    for name in context.spec.networks:
        if name != DEFAULT_NETWORK and name not in context.app.networks:
            at.refuse(f"names the network {name!r}, which the file does not define under networks")


def _check_aliases(value: Any, at: KeyPath) -> None:
    for network in sorted(value):
        for alias in value[network].values:
            if re.fullmatch(DNS_NAME, alias.rstrip(".")) is None:
                at[network]["aliases"].refuse(f"{alias!r} is not a name for DNS")


class Networks(Custom):
    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        return set_changes(label, old or ["none"], new or ["none"], str)


class _Hosts(Custom):
    """Reads `extra_hosts` from a list of "NAME=ADDRESS" or "NAME:ADDRESS", or a mapping whose values may be lists."""

    def __init__(self) -> None:
        schema: Schema = {"type": ["array", "object"]}
        super().__init__(self._read, self._check_hosts, schema=schema)

    def _read(self, value: Any, container: Any, at: KeyPath) -> None:
        if isinstance(value, dict):
            for name, addresses in value.items():
                for _, address in elements(addresses, at[name], single=True):
                    self._add(name, text_of(address), container)
            return
        for _, entry in elements(value, at):
            text = text_of(entry)
            name, _, address = text.partition("=" if "=" in text else ":")
            self._add(name, address, container)

    def _add(self, name: str, address: str, container: Any) -> None:
        container.extra_hosts.add(name=name, address=address.removeprefix("[").removesuffix("]"))

    def _check_hosts(self, value: Any, at: KeyPath) -> None:
        for index, host in enumerate(value):
            is_valid_address = host.address == HOST_GATEWAY or address_of(host.address) is not None
            if re.fullmatch(DNS_NAME, host.name) is None or not is_valid_address:
                at[index].refuse(
                    f'{host.name}={host.address} is not "NAME=ADDRESS" with an IP address or {HOST_GATEWAY}'
                )

    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        return set_changes(label, old, new, lambda host: f"{host.name}={host.address}")


_DOMAIN_SCHEMA: Schema = {"type": "string"}


class _Domain(Kind):
    schema = _DOMAIN_SCHEMA

    def parse(self, value: Any) -> str:
        text = text_of(value)
        return text if text == "." else text.rstrip(".")

    def check(self, value: Any, at: KeyPath) -> None:
        if value != "." and not re.fullmatch(DNS_NAME, value):
            at.refuse(f"{value!r} is not a domain")


def _floating_problem(text: str) -> str:
    address = address_of(text)
    if address is None:
        return f"{text!r} is not an IP address"
    if address.is_loopback or address.is_multicast or address.is_unspecified or address.is_link_local:
        return f"{text} cannot move between hosts"
    return ""


class _Address(Text):
    def parse(self, value: Any) -> str:
        text = text_of(value).strip()
        address = address_of(text)
        return str(address) if address else text


FLOATING_ADDRESS = _Address(rule=_floating_problem)


_PORT_SCHEMA: Schema = {
    "type": "object",
    "properties": {
        "target": Integer.schema,
        "published": Integer.schema,
        "protocol": choice_schema([*PROTOCOLS]),
        "mode": choice_schema([*MODES]),
        "host_ip": {"type": "string"},
        "name": {"type": "string"},
        "app_protocol": {"type": "string"},
    },
    "required": ["target"],
    "patternProperties": {"^x-": {}},
    "additionalProperties": False,
}
_ATTACHMENT_SCHEMA: Schema = {
    "type": ["object", "null"],
    "properties": {
        "aliases": {"type": "array", "items": {"type": "string"}},
        "ipv4_address": {"type": "string"},
        "ipv6_address": {"type": "string"},
        "link_local_ips": {"type": "array", "items": {"type": "string"}},
        "mac_address": {"type": "string"},
        "interface_name": {"type": "string"},
        "priority": {"type": "number"},
        "gw_priority": {"type": "number"},
        "driver_opts": {"type": "object"},
    },
    "patternProperties": {"^x-": {}},
    "additionalProperties": False,
}

NETWORK = (
    Field(
        "ports",
        "ports",
        Ports(_read_ports, _check_ports, schema={"type": "array", "items": {"anyOf": [Integer.schema, _PORT_SCHEMA]}}),
        "[Published](publishing.md) on **every** host. A task is ready only when its TCP ports answer",
        label="port",
        rule=_check_published,
    ),
    Field(
        "expose",
        "",
        Custom(_read_expose, schema={"type": "array", "items": Integer.schema}),
        "Ports for other services; not published",
    ),
    Field(
        "networks",
        "networks",
        Networks(
            _read_networks,
            schema={
                "anyOf": [
                    {"type": "array", "items": {"type": "string"}},
                    {"type": "object", "additionalProperties": _ATTACHMENT_SCHEMA},
                ]
            },
        ),
        "As in Docker, across hosts, but a task has one interface and address for all its networks. "
        "`ipv4_address` and `ipv6_address` need a service with [one "
        "task](publishing.md#fixed-container-addresses)",
        label="network",
        rule=_check_networks,
    ),
    Field("networks", "network_aliases", Custom(lambda value, spec, at: None, _check_aliases), label="network aliases"),
    Field(
        "dns",
        "container.dns_servers",
        TextList(Text(rule=address_problem), count_max=NAME_SERVERS_MAX, what="name servers"),
        "DNS servers for [external names](names.md#external-names)",
        label="DNS server",
    ),
    Field(
        "dns_search",
        "container.dns_search",
        TextList(_Domain(), count_max=SEARCH_DOMAINS_MAX, what="search domains"),
        "Replaces the host's search domains, after those of the app; `.` for none",
        label="search domain",
    ),
    Field(
        "dns_opt",
        "container.dns_options",
        TextList(Text(r"[a-z0-9-]{1,40}(:[0-9]{1,5})?", '"ndots:2" or "rotate"', what="an option of resolv.conf")),
        "As in Docker. Default: `ndots:1 timeout:2 attempts:2`",
        label="DNS option",
    ),
    Field(
        "extra_hosts",
        "container.extra_hosts",
        _Hosts(),
        "As in Docker, with one name in each entry. `host-gateway` is the host of the task, with its published ports",
        label="extra host",
    ),
    Field(
        "deploy.endpoint_mode",
        "endpoint_mode",
        Choice(ENDPOINT_MODES),
        "`vip` (default), or `dnsrr` to resolve the service to the addresses of its tasks",
        label="endpoint mode",
        restarts=False,
    ),
    Field(
        "x-fairway.floating_addresses",
        "floating_addresses",
        TextList(FLOATING_ADDRESS, count_max=FLOATING_MAX, what="addresses"),
        "[External addresses](publishing.md#floating-addresses) that move to a healthy host",
        label="floating address",
        restarts=False,
    ),
)
