"""Expands Compose's short forms, such as "8080:80" and "./conf:/etc/app:ro", into mappings.

A `Reading` is the context of the file being parsed. Its `refuse` records an error at a YAML node and its key path.
"""

from __future__ import annotations

import re
from typing import Any

from cli.compose.reading import Reading
from cli.compose.shapes import node_of
from cli.compose.tree import Node, Path
from proto.rules.addresses import parse_address
from spec.network import PORTS_MAX

PORT_MAX = 65535
_PORTS = re.compile(r"(\d{1,5})(?:-(\d{1,5}))?")
_PROTOCOLS = ("tcp", "udp", "sctp")
_PROPAGATIONS = frozenset({"rprivate", "private", "rshared", "shared", "rslave", "slave"})
_NO_EFFECT = frozenset({"", "cached", "delegated", "consistent"})  # mount options that only matter on macOS


def ports(text: str) -> list[dict[str, Any]]:
    """Parses [ADDRESS:][PUBLISHED:]TARGET[/PROTOCOL] into one entry per target port. Raises ValueError."""
    address, published, target = _port_parts(text.strip())
    target, _, protocol = target.partition("/")
    protocol = (protocol or "tcp").lower()
    if protocol not in _PROTOCOLS:
        raise ValueError(f"{text!r}: {protocol!r} is none of {', '.join(_PROTOCOLS)}")
    first, last = _port_range(text, target)
    published_first, published_last = _port_range(text, published) if published else (0, 0)
    if published and last != first and published_last - published_first != last - first:
        counts = f"{published_last - published_first + 1} published and {last - first + 1} target ports"
        raise ValueError(f"{text!r} has {counts}; the ranges must have the same length")
    if last - first >= PORTS_MAX:
        raise ValueError(f"{text!r} is not a range of at most {PORTS_MAX} ports")
    entries = []
    for port in sorted(range(first, last + 1), key=str):  # in Compose's order
        entry: dict[str, Any] = {"mode": "ingress"}
        if address:
            entry["host_ip"] = address
        entry["target"] = port
        if published and first == last and published_first != published_last:
            entry["published"] = f"{published_first}-{published_last}"  # any one port of this range
        elif published:
            entry["published"] = str(published_first + port - first)
        entries.append({**entry, "protocol": protocol})
    return entries


def _port_parts(text: str) -> tuple[str, str, str]:
    parts = text.split(":")
    address = ":".join(parts[:-2])
    published = "".join(parts[-2:-1])
    target = parts[-1]
    if address.startswith("[") and address.endswith("]"):
        address = address[1:-1]
    if address:
        try:
            parse_address(address)
        except ValueError:
            raise ValueError(f"{text!r}: {address!r} is not an IP address") from None
    return address, published, target


def _port_range(text: str, ports: str) -> tuple[int, int]:
    match = _PORTS.fullmatch(ports)
    first, last = (int(match.group(1)), int(match.group(2) or match.group(1))) if match else (0, -1)
    if not first <= last <= PORT_MAX:
        raise ValueError(f'{text!r} is not a port; write it like "80", "8080:80" or "127.0.0.1:8080:80/tcp"')
    return first, last


def mount(reading: Reading, node: Node, path: Path) -> Node | None:
    """Parses [SOURCE:]TARGET[:OPTIONS]."""
    text = str(node.value)
    parts = text.split(":")
    if len(parts) > 2 and _is_drive(parts[0]) and parts[2].startswith("/"):  # C:\conf:/etc/conf
        parts = [f"{parts[0]}:{parts[1]}", *parts[2:]]
    if "" in parts or len(parts) > 3:
        reason = "an empty part between its colons" if "" in parts else "too many colons"
        reading.refuse(node, path, f"{text!r} has {reason}; write it as SOURCE:TARGET or SOURCE:TARGET:OPTIONS")
        return None
    source, target = parts[:2] if len(parts) > 1 else ("", parts[0])
    is_bind = source[:1] in (".", "/", "~", "\\") or (_is_drive(source[:1]) and source[1:2] == ":")
    entry: dict[str, Any] = {"type": "bind" if is_bind else "volume", "source": source, "target": target}
    bind: dict[str, Any] = {}
    volume: dict[str, Any] = {}
    if len(parts) > 2:
        for option in parts[2].split(","):
            if option in ("ro", "rw"):
                entry["read_only"] = option == "ro"
            elif option in _PROPAGATIONS:
                bind["propagation"] = option
            elif option in ("z", "Z"):
                bind["selinux"] = option
            elif option == "nocopy":
                volume["nocopy"] = True
            elif option not in _NO_EFFECT:
                reading.findings.warn(
                    node.place, path, f"has the option {option!r}, which Compose does not know; it has no effect"
                )
    if is_bind:
        bind["create_host_path"] = True
    if bind:
        entry["bind"] = bind
    if volume or (not is_bind and len(text) > 2):  # matches Compose's output
        entry["volume"] = volume
    return node_of(entry, node.place)


def _is_drive(text: str) -> bool:
    return len(text) == 1 and text.isalpha()


def device(reading: Reading, node: Node, path: Path) -> Node | None:
    """Parses SOURCE[:TARGET[:PERMISSIONS]]."""
    source, *rest = str(node.value).split(":")
    if len(rest) > 2 or not source:
        reading.refuse(node, path, f"{node.value!r} is not a device; write it like /dev/net/tun or /dev/a:/dev/b:rw")
        return None
    target, permissions = (*rest, *("", "")[len(rest) :])
    entry = {"source": source, "target": target or source, "permissions": permissions or "rwm"}
    return node_of(entry, node.place)


def extra_host(text: str) -> tuple[str, str]:
    """Parses NAME=ADDRESS or NAME:ADDRESS. Raises ValueError."""
    name, separator, address = text.partition("=")
    if not separator:
        name, separator, address = text.partition(":")
    if not separator or not name:
        raise ValueError(f'{text!r} is not a host; write it like "db=10.0.0.5"')
    address = address.strip()
    return name.strip(), address[1:-1] if address.startswith("[") and address.endswith("]") else address


def wrap_under_key(key: str, **extra_entries: Any) -> Any:
    """Returns a function that expands a single value into a mapping with that value under `key`."""

    def expand(reading: Reading, node: Node, path: Path) -> Node:
        return Node(
            {key: node, **{name: node_of(value, node.place) for name, value in extra_entries.items()}}, node.place
        )

    return expand
