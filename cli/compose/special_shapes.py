"""Kinds of values that belong to one key each: ports, mounts, extra hosts and others with rules of their own."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from cli.compose import short_forms
from cli.compose.reading import Reading
from cli.compose.shapes import (
    NUMBER_AS_TEXT,
    WHOLE,
    WHOLE_SET,
    Converted,
    Listed,
    Pairs,
    Record,
    Shape,
    Text,
    node_of,
    whole_text,
)
from cli.compose.tree import Node, Path, Place, text_node

TEXT = Text()


def whole_or_text(value: object) -> object:
    try:
        return WHOLE.convert(value)
    except ValueError:
        return str(value)


# Compose takes whole numbers only: a duration ("50ms") and a range ("80-81") are Fairway's.
CPU_TIME = PORT_NUMBERS = Converted(whole_or_text, 0)


def file_mode(value: object) -> str:
    """0440, whether YAML takes that for a number or for text."""
    try:
        return f"0{value if type(value) is int else int(str(value), 8):o}"
    except ValueError:
        raise ValueError(f'{value!r} is not a file mode; write it like "0440"') from None


def is_elsewhere(text: str) -> bool:
    """Contexts of a build that are no folders here."""
    return "://" in text or text.startswith(("git@", "service:", "github.com/"))


class Ports(Listed):
    """One text may say several ports."""

    def items(self, reading: Reading, node: Node, path: Path) -> list[Node]:
        if not node.is_scalar:
            return list(super().items(reading, node, path))
        text = TEXT.read(reading, node, path)
        if text is None:
            return []
        if reading.is_open(text):
            return [text]
        try:
            return [node_of(each, text.place) for each in short_forms.ports(text.value)]
        except ValueError as error:
            reading.refuse(text, path, str(error))
            return []


def same_port(node: Node) -> str:
    if node.is_scalar:
        return str(node.value)
    said = {key: each.value for key, each in node.value.items()}
    address, protocol = said.get("host_ip") or "0.0.0.0", said.get("protocol") or "tcp"  # noqa: S104
    return f"{address}:{said.get('published')}:{said.get('target')}/{protocol}"


@dataclass(frozen=True)
class Mount(Record):
    """A mount's target has no "/" at its end; the source of a bind is a path here."""

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        found = super().read(reading, node, path)
        if found is None or not node.is_mapping:
            return found  # what a short form stands for has been here
        target, source = found.get("target"), found.get("source")
        if target is not None and target.value:
            found = found.with_entries({"target": text_node(clean(target.value), target.place)})
        kind = found.get("type")
        if source is not None and kind is not None and kind.value == "bind" and not reading.is_open(source):
            found = found.with_entries({"source": reading.absolute(source)})
        return found


def clean(path: str) -> str:
    """A path inside of a container, in its shortest form."""
    found = posixpath.normpath(path)
    return found[1:] if found.startswith("//") else found


class Device(Record):
    """Without a target it is at the same path in the container."""

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        found = super().read(reading, node, path)
        source = found.get("source") if found is not None else None
        if found is None or source is None or "target" in found.value:
            return found
        return found.with_entries({"target": source})


def same_target(node: Node) -> str:
    target = node.get("target") if node.is_mapping else node
    return str(target.value) if target is not None else ""


def same_file(node: Node) -> str:
    """Compose reads a file again that is written in another way: what it says then counts later."""
    path = node.get("path")
    return f"{path.path_text}\0{path.value}" if path is not None else str(node.value)


def file_target(folder: str) -> Callable[[Node], str]:
    def same(node: Node) -> str:
        target, source = node.get("target"), node.get("source")
        return str(target.value) if target else f"{folder}/{source.value if source else ''}"

    return same


@dataclass(frozen=True)
class ExtraHosts(Shape):
    """NAME=ADDRESS each, sorted."""

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        if node.value is None:
            return None
        said: list[tuple[Node, Path]] = []
        if node.is_mapping:
            for name, below in node.value.items():
                for each in below.value if below.is_list else [below]:
                    address = TEXT.read(reading, each, (*path, name))
                    if address is not None:
                        said.append((text_node(f"{name}={address.value}", address.place), (*path, name)))
        elif node.is_list:
            for index, below in enumerate(node.value):
                text = TEXT.read(reading, below, (*path, index))
                if text is not None:
                    said.append((text, (*path, index)))
        else:
            reading.refuse(node, path, "must be a mapping, or a list of NAME=ADDRESS")
        found: list[Node] = []
        for each, below_path in said:
            try:
                name, address_text = short_forms.extra_host(each.value)
            except ValueError as error:
                reading.refuse(each, below_path, str(error))
                continue
            found.append(text_node(f"{name}={address_text}", each.place))
        return _once(found, node.place)

    def merged(self, old: Node, new: Node) -> Node:
        return _once([*old.value, *new.value], new.place)

    def shown(self, node: Node) -> Node | None:
        return Node(sorted(node.value, key=whole_text), node.place) if node.value else None


def _once(items: Sequence[Node], place: Place) -> Node:
    return Node(list({each.value: each for each in items}.values()), place)


class Ulimit(Record):
    """One number for both limits is shown as one."""

    def shown(self, node: Node) -> Node | None:
        single = node.get("single")
        return single if single is not None and single.value else super().shown(node)


class Gpus(Listed):
    def items(self, reading: Reading, node: Node, path: Path) -> list[Node]:
        text = reading.replaced(node, path) if node.is_scalar else None
        if text is None:
            return list(super().items(reading, node, path))
        # Compose takes nothing but "all" here.
        return [node_of({"count": -1 if text.value == "all" else text.value}, node.place)]


@dataclass(frozen=True)
class DeviceCount(Shape):
    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        found = reading.replaced(node, path) if node.is_scalar else node
        return found and (node_of(-1, node.place) if found.value == "all" else WHOLE_SET.read(reading, found, path))


class DeviceRequest(Record):
    """All devices, where neither a count nor ids are given."""

    def shown(self, node: Node) -> Node | None:
        if "count" not in node.value and "device_ids" not in node.value:
            node = node.with_entries({"count": node_of(-1, node.place)})
        return super().shown(node)


class Extension(Shape):
    """`x-fairway`: as it is written. Commands of a later file replace those of an earlier one."""

    def merged(self, old: Node, new: Node) -> Node:
        if not (old.is_mapping and new.is_mapping):
            return super().merged(old, new)
        entries = dict(old.value)
        for key, each in new.value.items():
            before = entries.get(key)
            if before is None or key in ("exec", "command", "entrypoint"):
                entries[key] = each
            elif key in ("headers", "environment", "secret_environment", "labels"):
                entries[key] = Node({**_as_mapping(before), **_as_mapping(each)}, each.place)
            else:
                entries[key] = self.merged(before, each)
        return Node(entries, old.place)


def _as_mapping(node: Node) -> dict[str, Node]:
    """A list of "name=value" as a mapping."""
    if node.is_mapping:
        return dict(node.value)
    split = ((each, *str(each.value).partition("=")) for each in node.value or ())
    return {
        name: text_node(value, each.place) if equals else Node(None, each.place) for each, name, equals, value in split
    }


class Logging(Record):
    """Options belong to their driver: another one takes none over."""

    def merged(self, old: Node, new: Node) -> Node:
        before, after = old.get("driver"), new.get("driver")
        is_other = before is not None and after is not None and before.value != after.value
        return new if is_other else super().merged(old, new)


class AddressPools(Listed):
    """Address pools: of the same subnet, one over the other."""

    def merged(self, old: Node, new: Node) -> Node:
        found: dict[str, Node] = {}
        for each in [*old.value, *new.value]:
            subnet = each.get("subnet")
            key = str(subnet.value) if subnet is not None else ""
            found[key] = self.each.merged(found[key], each) if key in found else each
        return Node(list(found.values()), new.place)


@dataclass(frozen=True)
class ProviderOptions(Shape):
    """Of a provider: each a list of texts."""

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        if not node.is_mapping:
            return None
        each = Listed(NUMBER_AS_TEXT, one=True)
        found = {key: each.read(reading, below, (*path, key)) for key, below in node.value.items()}
        return Node({key: below for key, below in found.items() if below is not None}, node.place)


@dataclass(frozen=True)
class SharedPart(Record):
    """A part that another project may have. `external: {name: X}` is the old form of `external` and `name`."""

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        external = node.get("external")
        if external is not None and external.is_mapping:
            name = external.get("name")
            more = {"external": node_of(True, external.place), **({"name": name} if name is not None else {})}
            node = node.with_entries({**more, **({"name": own} if (own := node.get("name")) is not None else {})})
        return super().read(reading, node, path)


@dataclass(frozen=True)
class VolumeOptions(Pairs):
    """The options of the driver `local` may bind a folder here."""

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        found = super().read(reading, node, path)
        device = found.get("device") if found else None
        binds = found.get("o") if found else None
        if found is None or device is None or binds is None or binds.value != "bind" or reading.is_open(device):
            return found
        return found.with_entries({"device": reading.absolute(device)})
