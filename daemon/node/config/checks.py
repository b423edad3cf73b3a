"""Validates configuration values. Each check returns an error message, or None for a valid value."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from pathlib import Path, PurePosixPath
from typing import Any

from daemon.node.identity.node_names import node_name_error, own_labels_error
from proto.rules.addresses import parse_address, parse_network
from proto.rules.container_rules import runtime_problem
from proto.rules.device_rules import is_kind, split_name
from proto.rules.join_addresses import entries_error
from proto.rules.paths import AUTOMATIC, parse_public_endpoint
from spec.volumes.storage import DEFAULT_POOL, POOL_NAME

CHECK = "check"  # key of the check in a dataclass field's metadata

# A sockaddr_un holds 108 bytes, including the terminating NUL (unix(7)).
SOCKET_PATH_BYTES_MAX = 107
RANGES_MAX = 1_000
POOLS_MAX = 256


def _as_metadata(function: Callable[[Any], str | None]) -> Mapping[str, Callable[[Any], str | None]]:
    return {CHECK: function}


def address_error(text: str) -> str | None:
    """Returns an error message unless `text` is an IP address."""
    try:
        parse_address(text)
    except ValueError:
        return f"{text!r} is not an IP address"
    return None


def unicast_address_error(text: str) -> str | None:
    """Returns an error message unless `text` is an IP address that another host could send to."""
    error = address_error(text)
    if error is not None:
        return error
    value = parse_address(text)
    if value.is_unspecified or value.is_multicast or text == "255.255.255.255":
        return f"{text} is no address of one host; give the address that the other hosts reach it by"
    return None


def public_address_error(text: str) -> str | None:
    if text == AUTOMATIC:
        return None
    try:
        address, _ = parse_public_endpoint(text)
    except ValueError:
        return f"{text!r} is not an IP address, with or without a port, such as 203.0.113.7 or 203.0.113.7:51900"
    value = parse_address(address)
    if value.is_loopback or value.is_link_local:
        return f"other sites cannot reach {address}"
    return unicast_address_error(address)


def between(least: int, most: int) -> Mapping[str, Callable[[Any], str | None]]:
    """Returns a check for an integer from `least` to `most`, inclusive."""

    def check(value: int) -> str | None:
        return None if least <= value <= most else f"{value} is not between {least} and {most}"

    return _as_metadata(check)


def _absolute(path: Path | str) -> str | None:
    if not PurePosixPath(path).is_absolute() or ".." in PurePosixPath(path).parts:
        return f"{str(path)!r} is not an absolute path without '..'"
    return None


def _socket(path: Path) -> str | None:
    if len(str(path).encode()) > SOCKET_PATH_BYTES_MAX:
        return f"{str(path)!r} is too long: a socket's path has at most {SOCKET_PATH_BYTES_MAX} bytes"
    return _absolute(path)


def _all_absolute(paths: tuple[str, ...]) -> str | None:
    return next((error for error in map(_absolute, paths) if error is not None), None)


def _dns_upstreams(addresses: tuple[str, ...]) -> str | None:
    if len(addresses) > 8:
        return f"{len(addresses)} servers are given; at most 8 are asked"
    # As in resolv.conf, a link-local server needs its IPv6 zone id (%eth0). That is allowed here because only this
    # host's own sockets use the address.
    bare_addresses = (address.partition("%")[0] if ":" in address else address for address in addresses)
    return next((error for error in map(unicast_address_error, bare_addresses) if error is not None), None)


def _address_ranges(ranges: tuple[str, ...]) -> str | None:
    if len(ranges) > RANGES_MAX:
        return f"{len(ranges)} ranges are given; the limit is {RANGES_MAX}"
    for cidr in ranges:
        try:
            parse_network(cidr)
        except ValueError:
            return f"{cidr!r} is not an address or a range such as 192.0.2.0/24"
    return None


def _device_names(names: tuple[str, ...]) -> str | None:
    invalid_entry = next((name for name in names if not is_kind(name) and split_name(name) is None), None)
    return (
        None
        if invalid_entry is None
        else f"{invalid_entry!r} is neither a kind of device (vendor.com/class) nor one (vendor.com/class=name)"
    )


def _runtimes(values: tuple[str, ...]) -> str | None:
    return next((problem for name in values if (problem := runtime_problem(name))), None)


def parse_labels(texts: tuple[str, ...]) -> dict[str, str]:
    """Parses NAME=VALUE strings into labels."""
    return {name: value for name, _, value in (text.partition("=") for text in texts)}


def _self_assigned_labels(texts: tuple[str, ...]) -> str | None:
    invalid_entry = next((text for text in texts if "=" not in text), None)
    return own_labels_error(parse_labels(texts)) if invalid_entry is None else f"{invalid_entry!r} is not NAME=VALUE"


def _pools(pools: tuple[Any, ...]) -> str | None:
    if len(pools) > POOLS_MAX:
        return f"{len(pools)} pools are given; the limit is {POOLS_MAX}"
    if len({DEFAULT_POOL, *(pool.name for pool in pools)}) <= len(pools):
        return f"each pool needs a name of its own, other than {DEFAULT_POOL!r}"
    return "two pools have the same path" if len({pool.path for pool in pools}) < len(pools) else None


def _pattern(pattern: str, description: str) -> Mapping[str, Callable[[Any], str | None]]:
    expression = re.compile(pattern)

    def check(value: str) -> str | None:
        return None if expression.fullmatch(value) else f"{value!r} is not {description}"

    return _as_metadata(check)


address = _as_metadata(address_error)
address_or_empty = _as_metadata(lambda text: address_error(text) if text else None)
unicast_address_or_empty = _as_metadata(lambda text: unicast_address_error(text) if text else None)
public_address_or_empty = _as_metadata(lambda text: public_address_error(text) if text else None)
node_name_or_empty = _as_metadata(lambda text: node_name_error(text) if text else None)
any_value = _as_metadata(lambda _value: None)  # accepts any value of the field's type
port = between(1, 65_535)
absolute_path = _as_metadata(_absolute)
absolute_path_or_empty = _as_metadata(lambda text: _absolute(text) if text else None)
absolute_paths = _as_metadata(_all_absolute)
socket_path = _as_metadata(_socket)
dns_upstreams = _as_metadata(_dns_upstreams)
address_ranges = _as_metadata(_address_ranges)
device_names = _as_metadata(_device_names)
runtimes = _as_metadata(_runtimes)
pools = _as_metadata(_pools)
join_addresses = _as_metadata(entries_error)
own_labels = _as_metadata(_self_assigned_labels)
pool_name = _pattern(POOL_NAME, "a name of letters, digits, '_', '.', '=' and '-'")
# containerd's rule for identifiers; they also become folder names.
containerd_name = _pattern(
    r"[A-Za-z0-9]+(?:[._-][A-Za-z0-9]+)*", "a name of letters and digits, joined by '.', '_' or '-'"
)
cgroup_parent = _pattern(
    r"(?:/[A-Za-z0-9_][A-Za-z0-9_.-]*)+",
    "a cgroup path: it begins with '/' and has plain names, as in /fairway",
)
# An interface's name has at most 15 bytes. The prefix must leave enough of them to identify the task.
interface_prefix = _pattern(r"[a-z][a-z0-9]{0,3}", "1 to 4 lower-case letters and digits, a letter first")
