"""Compose files that are generated from the tables in spec/: one for each key alone, and combinations with odd values.

A key gets its value from examples.yaml, which must have every row of the tables, so a new key needs no edit here.
"""

from __future__ import annotations

import json
import random
import re
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from itertools import chain, takewhile
from typing import Any, NamedTuple

from google.protobuf.descriptor_pb2 import FileDescriptorSet

from proto.control_pb2 import AppSpec
from spec.app import NETWORK, VOLUME, check_app, read_app
from spec.kinds import Amount, Choice, Flag, Kind
from spec.problems import Diagnostics
from spec.service import SERVICE
from spec.table import Field
from tests.ingress import pem_files
from tests.spec.reading import cases

File = dict[str, Any]

TABLES = {"services": SERVICE, "networks": NETWORK, "volumes": VOLUME}
APP, IMAGE = "odd", "static-web:1"
ODD_TEXTS = (
    *("", " ", "0", "-1", "1", "65535", "65536", "4294967296", "9" * 18, "0.0001", "1e3", "100%", "1ms", "8760h"),
    *("fe80::1%eth0", "fe80::%eth0/64", "::", "::/0", "::ffff:192.0.2.1", "0.0.0.0/0", "192.0.2.1/24", "2001:db8::/32"),
    *("127.0.0.1", "255.255.255.255", "224.0.0.1", "010.0.0.1", "[::1]:80", "0-65535", "1-1/sctp"),
    *(
        "*",
        "*.test",
        "*.*.test",
        "a..test",
        "a.test.",
        "A.TEST",
        "xn--bcher-kva.test",
        "bücher.test",
        "a" * 64 + ".test",
    ),
    *("/", "//", "/a//b", "/a/../b", "/a%2fb", "/%zz", "/a?b[]=c", "/a#b", "/a b", "/ü", "/" + "a" * 1000),
    *("%REQ(x)%", "%", "%s", "{x}", "{{.Task.Slot}}", "\\", '"', "'", "a\nb", "a\r", "a\tb", "\x7f", "\u202e", "😀"),
    *(
        "(",
        "(a+)+$",
        "(?=a)",
        "a{1000}{1000}",
        "\\1",
        "[",
        ":authority",
        "host",
        "content-length",
        "x-envoy-x",
        "a:b",
        "a=b",
    ),
    "a" * 300,
)


REPLICAS_MAX = 20  # an app that takes all of a host is a matter for quotas, and is slow to simulate
NEEDS_MAX = 4  # other keys that a key may need
FILE_KEYS = ("basic", "ca", "certificate", "descriptors", "key", "keys")  # they name a secret or config of a route


class Key(NamedTuple):
    """One row of a table, at one of the places where its table stands."""

    section: str
    path: str
    field: Field

    def __str__(self) -> str:
        return f"{self.section}.*.{self.path}"


class Setting(NamedTuple):
    """A key with a value. `part` names the service, network or volume of examples.yaml that the value is from."""

    key: Key
    part: str
    value: Any


KEYS = [
    Key(section, path.removesuffix(field.key) + spelling, field)
    for section, table in TABLES.items()
    for path, field in table.rows()
    for spelling in (field.key, *field.also)
]
EXAMPLES = cases("examples.yaml")


def below(value: Any, path: str) -> Iterator[Any]:
    """Yields everything at a path such as "x-fairway.init_tasks[].image". Keys may have dots in them."""
    if not path:
        yield value
    elif path.startswith("[]"):
        for each in value if isinstance(value, list) else ():
            yield from below(each, path[2:].removeprefix("."))
    elif isinstance(value, dict):
        for key, each in value.items():
            if path == key or path.startswith((f"{key}.", f"{key}[")):
                yield from below(each, path.removeprefix(key).removeprefix("."))


@cache
def _settings() -> dict[str, list[Setting]]:
    """Returns the examples of each key. One without any borrows those of its row at the table's other places."""
    own = {
        str(key): [(name, each) for name, part in EXAMPLES[key.section].items() for each in below(part, key.path)]
        for key in KEYS
    }
    found = {}
    for key in KEYS:
        examples = own[str(key)] or [one for twin in KEYS if twin.field is key.field for one in own[str(twin)]]
        distinct = {json.dumps(value): Setting(key, name, value) for name, value in reversed(examples)}
        found[str(key)] = list(distinct.values())[::-1]
    return found


def _localised(value: Any, key: str = "") -> Any:
    """Returns a copy that names the image that the cluster has, and a file of its own for each use."""
    if isinstance(value, dict):
        return {name: _localised(each, name) for name, each in value.items()}
    if isinstance(value, list):
        return [_localised(each, key) for each in value]
    return IMAGE if key == "image" else f"file-{key}" if value == "outside" and key in FILE_KEYS else value


def _mount(volume: str) -> dict[str, str]:
    return {"type": "volume", "source": volume, "target": "/data"}


def _file_of(settings: Sequence[Setting]) -> File:
    """Returns a file with these settings in one part, and with whatever they name."""
    section, name, part = settings[0].key.section, settings[0].part, {}
    for setting in reversed(settings):
        holder, (*steps, last) = part, setting.key.path.split(".")
        for step in steps:
            key, empty = step.removesuffix("[]"), [{}] if step.endswith("[]") else {}
            if type(holder.get(key)) is not type(empty) or not holder[key]:
                holder[key] = empty
            holder = holder[key][0] if step.endswith("[]") else holder[key]
        holder[last] = _localised(setting.value, last)
    if section == "services" and any(below(part, "x-fairway.backup")):  # it needs a volume
        part.setdefault("volumes", [_mount("saved")])
    if section == "services" and any(below(part, "x-fairway.probes.primary")):  # it borrows from other probes
        part["x-fairway"].setdefault("stateful", True)
    user = part if section == "services" else {section: {name: None} if section == "networks" else [_mount(name)]}
    file = {"name": APP, "services": {name if section == "services" else "user": {"image": IMAGE, **user}}}
    file.setdefault(section, {}).setdefault(name, part)
    for word in sorted(set(re.findall(r"[\w-]+", json.dumps(part)))) if section == "services" else ():
        for kind in ("services", "networks", "volumes", "secrets", "configs"):
            if word.removeprefix("file-") in FILE_KEYS and word.startswith("file-") and kind in ("secrets", "configs"):
                file.setdefault(kind, {})[word] = {"file": f"/{word}"}
            elif word in EXAMPLES[kind]:
                stubs = {"services": {"image": IMAGE}, "secrets": {"file": "/file-key"}, "configs": {"content": "text"}}
                file.setdefault(kind, {}).setdefault(word, stubs.get(kind, {}))
    return file


@cache
def _contents() -> dict[str, bytes]:
    site = pem_files.make("*.example.com", pem_files.ROOT)
    method = {"name": "List", "input_type": ".shop.Order", "output_type": ".shop.Order"}
    api = {"name": "a", "package": "shop", "message_type": [{"name": "Order"}]}
    return {
        "/file-basic": b"anna:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=\n",
        "/file-ca": pem_files.ROOT.pem.encode(),
        "/file-certificate": site.pem.encode(),
        "/file-descriptors": FileDescriptorSet(
            file=[api | {"service": [{"name": "Orders", "method": [method]}]}]
        ).SerializeToString(),
        "/file-key": site.key().encode(),
        "/file-keys": json.dumps({"keys": [{"kty": "oct", "alg": "HS256", "k": "a" * 43}]}).encode(),
    }


def read(file: File) -> tuple[AppSpec, list[str]]:
    """Returns the app, and what the client refuses in it."""
    findings = Diagnostics(read_file=lambda path, _: _contents().get(path, b"text"))
    app = read_app(file, findings, {})
    return app, [str(problem) for problem in (*findings.problems, *check_app(app))]


def _problems(settings: Sequence[Setting]) -> list[str]:
    return read(_file_of(settings))[1]


def _shared_steps(one: Key, other: Key) -> int:
    pairs = zip(one.path.split("."), other.path.split("."), strict=False)
    return len(list(takewhile(lambda pair: pair[0] == pair[1], pairs)))


def _neighbours(setting: Setting) -> list[Setting]:
    """Returns the settings of single values that could stand beside this one, the nearest first."""
    key = setting.key
    found = [
        each
        for other in KEYS
        if other.section == key.section and not hasattr(other.field.kind, "table")
        if not f"{other.path}.".replace("[]", "").startswith(f"{key.path}.".replace("[]", ""))
        for each in _settings()[str(other)]
        if each.part == setting.part or _shared_steps(key, other) >= max(key.path.count("."), 2)
    ]
    return sorted(
        found,
        key=lambda each: (
            each.key.path.count(".") - _shared_steps(key, each.key),
            each.part != setting.part,
            -_shared_steps(key, each.key),
        ),
    )


def _best_step(settings: list[Setting], candidates: Sequence[Setting], seen: set[str]) -> Setting | None:
    """Returns a setting that ends the first refusal, and brings back none that was `seen`."""
    before, steps = _problems(settings), []
    for candidate in candidates:
        if not (left := _problems([*settings, candidate])):
            return candidate
        if before[0] not in left and (len(left) < len(before) or not seen.issuperset(left)):
            steps.append((len(left), len(steps), candidate))
    return min(steps)[-1] if steps else None


def _completed(setting: Setting, avoided: Setting | None = None) -> list[Setting]:
    """Adds the keys that this one needs. Those that the refusals mention are tried first, which saves time."""
    settings, seen = [setting], set[str]()
    while (problems := _problems(settings)) and len(settings) <= NEEDS_MAX:
        seen.update(problems)
        words = {word for problem in problems for word in re.findall(r"\w+", problem.partition(": ")[2])}
        taken = [each.key for each in (*settings, avoided) if each is not None]
        near = [each for each in _neighbours(setting) if not any(each.key is key for key in taken)]
        named = [each for each in near if each.key.path.rpartition(".")[2] in words]
        if (step := _best_step(settings, named, seen) or _best_step(settings, near, seen)) is None:
            break
        settings.append(step)
    return settings


@cache
def _alone(name: str) -> list[Setting]:
    for setting in _settings()[name]:
        first = _completed(setting)
        for settings in chain([first], (_completed(setting, avoided) for avoided in first[1:])):
            if not (problems := _problems(settings)):
                return settings
    raise AssertionError(f"no file with {name} is accepted: {problems}")


def with_changed_value(key: Key, change: Callable[[Any], Any]) -> File:
    """Returns a file with only this key, whose example is changed."""
    setting = _settings()[str(key)][0]
    return _file_of([setting._replace(value=change(setting.value))])


def alone(key: Key) -> File:
    """Returns a file with this key, and with only those others that the client refuses it without."""
    return _file_of(_alone(str(key)))


def _odd(value: Any, kind: Kind, draw: random.Random) -> Any:
    """Returns `value` with one value or name in it replaced."""
    if isinstance(value, dict) and value:
        name = draw.choice(list(value))
        if draw.random() < 0.2:
            return {draw.choice(ODD_TEXTS) if each == name else each: value[each] for each in value}
        return value | {name: _odd(value[name], kind, draw)}
    if isinstance(value, list) and value:
        return [_odd(value[0], kind, draw), *value[1:]]
    if isinstance(kind, Choice):
        return draw.choice(list(kind.choices))
    if isinstance(kind, Flag):
        return draw.random() < 0.5
    if isinstance(kind, Amount):
        return kind.format_value(draw.choice((kind._low, kind._low + 1, kind._high - 1, kind._high)))
    return draw.choice(ODD_TEXTS)


def _is_usable(settings: Sequence[Setting]) -> bool:
    app, problems = read(_file_of(settings))
    return not problems and all(
        max(e.replicas, e.autoscale.replicas_min) <= REPLICAS_MAX for e in app.services.values()
    )


def combination(seed: int) -> File:
    """Returns a file with up to six keys, most with odd values. It prefers values that the client accepts."""
    draw = random.Random(seed)
    settings = _alone(str(draw.choice(KEYS)))
    near = _neighbours(settings[0])
    for setting in (settings[0], *draw.sample(near, min(len(near), draw.randint(0, 5)))):
        others = [each for each in settings if each.key is not setting.key]
        odd = (setting._replace(value=_odd(setting.value, setting.key.field.kind, draw)) for _ in range(8))
        tries = ([each._replace(part=settings[0].part), *others] for each in chain(odd, [setting]))
        settings = next((each for each in tries if _is_usable(each)), settings)
    return _file_of(settings)
