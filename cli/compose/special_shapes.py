"""Defines the shapes of keys that have special rules, such as ports, mounts and extra hosts.

A shape is a type of value. `read` parses it, `merged` merges it over the value from an earlier file, and `printed`
returns it as `docker compose config` prints it. A `Node` is a YAML value, and its `place` is its file and line. A
`Reading` is the context of the file being parsed: it interpolates variables and records errors (`refuse`).
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from cli.compose import short_forms
from cli.compose.reading import Reading
from cli.compose.shapes import (
    INTEGER,
    INTEGER_SET,
    NUMBER_AS_TEXT,
    Converted,
    Listed,
    Pairs,
    Record,
    Shape,
    Text,
    full_text,
    node_of,
)
from cli.compose.tree import Node, Path, Place, text_node

TEXT = Text()


def integer_or_text(value: object) -> object:
    try:
        return INTEGER.convert(value)
    except ValueError:
        return str(value)


# Compose accepts only integers. Durations ("50ms") and ranges ("80-81") are Fairway extensions.
CPU_TIME = PORT_NUMBERS = Converted(integer_or_text, 0)


def file_mode(value: object) -> str:
    """Returns a mode as an octal string such as "0440", whether YAML parsed it as a number or as a string."""
    try:
        return f"0{value if type(value) is int else int(str(value), 8):o}"
    except ValueError:
        raise ValueError(f'{value!r} is not a file mode; write it like "0440"') from None


def is_remote_context(text: str) -> bool:
    """Returns whether a build context is something other than a local folder."""
    return "://" in text or text.startswith(("git@", "service:", "github.com/"))


class Ports(Listed):
    """Parses `ports`, where one string may expand to several ports."""

    def items(self, reading: Reading, node: Node, path: Path) -> list[Node]:
        if not node.is_scalar:
            return list(super().items(reading, node, path))
        text = TEXT.read(reading, node, path)
        if text is None:
            return []
        if reading.has_variables(text):
            return [text]
        try:
            ports = short_forms.ports(text.value)
        except ValueError as error:
            reading.refuse(text, path, str(error))
            return []
        return [reading.findings.counted(node_of(port, text.place)) for port in ports]


def port_identity(node: Node) -> str:
    """Returns a port entry's identity, by which duplicates are found."""
    if node.is_scalar:
        return str(node.value)
    port = {key: child.value for key, child in node.value.items()}
    address = port.get("host_ip") or "0.0.0.0"  # noqa: S104
    protocol = port.get("protocol") or "tcp"
    return f"{address}:{port.get('published')}:{port.get('target')}/{protocol}"


@dataclass(frozen=True)
class Mount(Record):
    """Parses a mount, normalising its target and making the source of a bind mount absolute."""

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        mount = super().read(reading, node, path)
        if mount is None or not node.is_mapping:
            return mount  # the expansion of a short form has already passed through this method
        target = mount.get("target")
        source = mount.get("source")
        if target is not None and target.value:
            mount = mount.with_entries({"target": text_node(clean(target.value), target.place)})
        kind = mount.get("type")
        if source is not None and kind is not None and kind.value == "bind" and not reading.has_variables(source):
            mount = mount.with_entries({"source": reading.absolute(source)})
        return mount


def clean(path: str) -> str:
    """Normalises a path inside a container."""
    normalized = posixpath.normpath(path)
    return normalized[1:] if normalized.startswith("//") else normalized


class Device(Record):
    """Parses a device mapping. The target defaults to the source."""

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        device = super().read(reading, node, path)
        source = device.get("source") if device is not None else None
        if device is None or source is None or "target" in device.value:
            return device
        return device.with_entries({"target": source})


def target_identity(node: Node) -> str:
    """Returns a mount's or device's identity, which is its target."""
    target = node.get("target") if node.is_mapping else node
    return str(target.value) if target is not None else ""


def env_file_identity(node: Node) -> str:
    """Returns the identity of an `env_file` entry, which includes its spelling.

    Compose reads a file again if its path is spelled differently, and the later read takes precedence.
    """
    path = node.get("path")
    return f"{path.path_text}\0{path.value}" if path is not None else str(node.value)


def file_target(folder: str) -> Callable[[Node], str]:
    """Returns a function that identifies a config or secret by its target, by default its name in `folder`."""

    def identity(node: Node) -> str:
        target = node.get("target")
        source = node.get("source")
        return str(target.value) if target else f"{folder}/{source.value if source else ''}"

    return identity


@dataclass(frozen=True)
class ExtraHosts(Shape):
    """Parses `extra_hosts` into NAME=ADDRESS strings, which are printed in sorted order."""

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        if node.value is None:
            return None
        entries: list[tuple[Node, Path]] = []
        if node.is_mapping:
            for name, child in node.value.items():
                for entry in child.value if child.is_list else [child]:
                    address = TEXT.read(reading, entry, (*path, name))
                    if address is not None:
                        entries.append((text_node(f"{name}={address.value}", address.place), (*path, name)))
        elif node.is_list:
            for index, child in enumerate(node.value):
                text = TEXT.read(reading, child, (*path, index))
                if text is not None:
                    entries.append((text, (*path, index)))
        else:
            reading.refuse(node, path, "must be a mapping, or a list of NAME=ADDRESS")
        hosts: list[Node] = []
        for entry, entry_path in entries:
            try:
                name, address_text = short_forms.extra_host(entry.value)
            except ValueError as error:
                reading.refuse(entry, entry_path, str(error))
                continue
            hosts.append(text_node(f"{name}={address_text}", entry.place))
        return _deduplicate(hosts, node.place)

    def merged(self, old: Node, new: Node) -> Node:
        return _deduplicate([*old.value, *new.value], new.place)

    def printed(self, node: Node) -> Node | None:
        return Node(sorted(node.value, key=full_text), node.place) if node.value else None


def _deduplicate(items: Sequence[Node], place: Place) -> Node:
    return Node(list({item.value: item for item in items}.values()), place)


class Ulimit(Record):
    """Parses a ulimit. A single number given for both limits is also printed as a single number."""

    def printed(self, node: Node) -> Node | None:
        single = node.get("single")
        return single if single is not None and single.value else super().printed(node)


class Gpus(Listed):
    def items(self, reading: Reading, node: Node, path: Path) -> list[Node]:
        text = reading.interpolated(node, path) if node.is_scalar else None
        if text is None:
            return list(super().items(reading, node, path))
        # The only scalar that Compose accepts here is "all".
        return [node_of({"count": -1 if text.value == "all" else text.value}, node.place)]


@dataclass(frozen=True)
class DeviceCount(Shape):
    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        count = reading.interpolated(node, path) if node.is_scalar else node
        return count and (node_of(-1, node.place) if count.value == "all" else INTEGER_SET.read(reading, count, path))


class DeviceRequest(Record):
    """Parses a device request, which defaults to all devices if it has neither a count nor ids."""

    def printed(self, node: Node) -> Node | None:
        if "count" not in node.value and "device_ids" not in node.value:
            node = node.with_entries({"count": node_of(-1, node.place)})
        return super().printed(node)


class Extension(Shape):
    """Keeps `x-fairway` as written. Commands from a later file replace those from an earlier one."""

    def merged(self, old: Node, new: Node) -> Node:
        if not (old.is_mapping and new.is_mapping):
            return super().merged(old, new)
        entries = dict(old.value)
        for key, child in new.value.items():
            previous = entries.get(key)
            if previous is None or key in ("exec", "command", "entrypoint"):
                entries[key] = child
            elif key in ("headers", "environment", "secret_environment", "labels"):
                entries[key] = Node({**_as_mapping(previous), **_as_mapping(child)}, child.place)
            else:
                entries[key] = self.merged(previous, child)
        return Node(entries, old.place)


def _as_mapping(node: Node) -> dict[str, Node]:
    """Converts a list of "name=value" to a mapping."""
    if node.is_mapping:
        return dict(node.value)
    assignments = ((item, *str(item.value).partition("=")) for item in node.value or ())
    return {
        name: text_node(value, item.place) if equals else Node(None, item.place)
        for item, name, equals, value in assignments
    }


class Logging(Record):
    """Merges `logging`, dropping the earlier options if the driver changes."""

    def merged(self, old: Node, new: Node) -> Node:
        old_driver = old.get("driver")
        new_driver = new.get("driver")
        driver_changed = old_driver is not None and new_driver is not None and old_driver.value != new_driver.value
        return new if driver_changed else super().merged(old, new)


class AddressPools(Listed):
    """Merges address pools that have the same subnet."""

    def merged(self, old: Node, new: Node) -> Node:
        pools_by_subnet: dict[str, Node] = {}
        for pool in [*old.value, *new.value]:
            subnet = pool.get("subnet")
            key = str(subnet.value) if subnet is not None else ""
            pools_by_subnet[key] = (
                self.item_shape.merged(pools_by_subnet[key], pool) if key in pools_by_subnet else pool
            )
        return Node(list(pools_by_subnet.values()), new.place)


@dataclass(frozen=True)
class ProviderOptions(Shape):
    """Parses a provider's options, each into a list of strings."""

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        if not node.is_mapping:
            return None
        shape = Listed(NUMBER_AS_TEXT, accepts_single=True)
        options = {key: shape.read(reading, child, (*path, key)) for key, child in node.value.items()}
        return Node({key: child for key, child in options.items() if child is not None}, node.place)


@dataclass(frozen=True)
class ExternalizableResource(Record):
    """Parses a resource that may be external. `external: {name: X}` is the legacy form of `external` and `name`."""

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        external = node.get("external")
        if external is not None and external.is_mapping:
            name = external.get("name")
            legacy_entries = {"external": node_of(True, external.place), **({"name": name} if name is not None else {})}
            node = node.with_entries(
                {
                    **legacy_entries,
                    **({"name": explicit_name} if (explicit_name := node.get("name")) is not None else {}),
                }
            )
        return super().read(reading, node, path)


@dataclass(frozen=True)
class VolumeOptions(Pairs):
    """Parses `driver_opts`, making `device` absolute if the options bind-mount a local folder."""

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        options = super().read(reading, node, path)
        device = options.get("device") if options else None
        mount_options = options.get("o") if options else None
        if (
            options is None
            or device is None
            or mount_options is None
            or mount_options.value != "bind"
            or reading.has_variables(device)
        ):
            return options
        return options.with_entries({"device": reading.absolute(device)})
