"""Secrets and configs that a Compose file defines: their names in the cluster, and what is in them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from proto import control_pb2 as control
from proto import objects_pb2 as objects
from spec.kinds import Flag, entries, pairs, text_of
from spec.problems import KeyPath, Path
from spec.volumes.mounts import FILE_KINDS, FILE_WORDS

FILE_BYTES_MAX = 500 << 10  # of a secret or a config
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")
_SOURCES = ("file", "environment", "content")
GENERATE = "x-fairway"  # the key of a secret that has `generate`
_NOT_BOTH = "is generated, so it cannot have a file or a variable as well"
_HINTS = {
    "driver": "Fairway keeps it itself",
    "driver_opts": "Fairway keeps it itself",
    "template_driver": "write what varies as ${VAR} in content, or make the file before the deploy",
}


def file_name_problem(name: str) -> str:
    """Why this cannot be the name of a secret or a config."""
    return "" if _NAME.fullmatch(name) else f"{name!r} is not a name (letters, digits, _, . and -, at most 128)"


def content_problem(content: bytes) -> str:
    """Why this cannot be in one; never says what it is."""
    if not content:
        return "is empty"
    return f"is larger than {FILE_BYTES_MAX >> 10} KiB" if len(content) > FILE_BYTES_MAX else ""


def settle_files(app: control.AppSpec, data: Mapping[str, Any], top: KeyPath, values: Mapping[Path, str]) -> None:
    """Secrets and configs by their names in the cluster, and the content of what the file defines. `values`: what their
    `environment` stands for, by ("secrets", "password")."""
    defined = {
        (kind, key): _definition(each, kind, f"{app.name}_{key}", key, top[section][key])
        for section, kind in FILE_KINDS.items()
        for key, each in entries(data.get(section), top[section]).items()
    }
    known: dict[tuple[int, str], bytes] = {}
    for path, mount in top.findings.files:
        found = defined.get((mount.kind, mount.name))
        if found is None:
            word = FILE_WORDS[mount.kind]
            refused = f"names the {word} {mount.name!r}, which the file does not define under {word}s"
            KeyPath(top.findings, path).refuse(refused)
            continue
        mount.name = found.name
        if not found.source:
            continue
        key = (mount.kind, mount.name)
        content = found.content if found.content is not None else _content(found, values)
        found.content = content
        if key not in known:
            app.files.add(
                kind=mount.kind,
                name=mount.name,
                content=content,
                labels=found.labels,
                generate=found.source == GENERATE,
            )
        elif known[key] != content:
            found.at.refuse(f"has the name {mount.name!r} of another one with other content")
        known.setdefault(key, content)


@dataclass
class _Definition:
    """An entry below `secrets` or `configs`."""

    at: KeyPath
    name: str  # in the cluster
    labels: dict[str, str]
    source: str = ""  # the key that has the content; empty: it is external
    value: str = ""  # of that key
    content: bytes | None = None  # once it was read


def _definition(value: Any, kind: int, name: str, key: str, at: KeyPath) -> _Definition:
    said = {each: below for each, below in entries(value, at).items() if below is not None}
    own = [source for source in _SOURCES if source != "content" or kind == objects.FILE_KIND_CONFIG]
    for each in said.keys() - {*own, "name", "external", "labels"}:
        if not each.startswith("x-"):
            why = f" ({_HINTS[each]})" if each in _HINTS else ""
            at[each].refuse(f"is not supported by Fairway{why}")
    try:
        external = isinstance(said.get("external"), dict) or Flag().parse(said.get("external") or False)
        found = _Definition(at, text_of(said.get("name")) or (key if external else name), {})
        found.labels.update({label: text or "" for _, label, text in pairs(said.get("labels"), at["labels"])})
        sources = [source for source in own if source in said]
        if _generates(said.get(GENERATE), kind, at[GENERATE]):
            sources, said[GENERATE] = [*sources, GENERATE], ""
        if external and sources:
            at[sources[0]].refuse("has no effect on what is external")
        elif not external and len(sources) != 1:
            at.refuse(f"needs one of {', '.join(own)}, or external: true" if GENERATE not in sources else _NOT_BOTH)
        elif not external:
            found.source, found.value = sources[0], text_of(said[sources[0]])
    except ValueError as error:
        at.refuse(str(error))
        return _Definition(at, name, {})
    if problem := file_name_problem(found.name):
        at.refuse(problem)
    return found


def _generates(value: Any, kind: int, at: KeyPath) -> bool:
    """Raises ValueError."""
    said = entries(value, at)
    for key in said.keys() - ({"generate"} if kind == objects.FILE_KIND_SECRET else set()):
        at[key].refuse("is not supported by Fairway (only a secret has a key here, which is generate)")
    return Flag().parse(said.get("generate") or False)


def _content(found: _Definition, values: Mapping[Path, str]) -> bytes:
    """What a secret or a config has in it; messages never say what that is."""
    at, text = found.at[found.source], found.value
    if found.source == GENERATE:
        return b""
    if found.source == "file":
        try:
            content = at.findings.read_file(text, FILE_BYTES_MAX + 1)
        except OSError as error:
            at.refuse_as_missing(f"{text} cannot be read: {error.strerror or error}")
            return b""
    elif found.source == "environment":
        if found.at.path not in values:
            at.refuse_as_missing(f"names the variable {text}, which is not set")
            return b""
        content = values[found.at.path].encode()
    else:
        content = text.encode()
    if problem := content_problem(content):
        is_withheld = not content and found.source != "content"  # as a pipeline's secrets are from a pull request
        (at.refuse_as_missing if is_withheld else at.refuse)(problem)
    return content
