"""Resolves the secrets and configs of a Compose file: their names in the cluster, and their content.

`at` is the key being checked, and collects its errors.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from proto import control_pb2 as control
from proto import objects_pb2 as objects
from spec.kinds import Flag, entries, pairs, text_of
from spec.problems import KeyPath, Path
from spec.volumes.mounts import FILE_KIND_NAMES, FILE_KINDS

FILE_BYTES_MAX = 500 << 10  # per secret or config
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")
_SOURCES = ("file", "environment", "content")
GENERATE = "x-fairway"  # the key under which a secret sets `generate`
_GENERATED_WITH_SOURCE = "is generated, so it cannot have a file or a variable as well"
_HINTS = {
    "driver": "Fairway keeps it itself",
    "driver_opts": "Fairway keeps it itself",
    "template_driver": "write what varies as ${VAR} in content, or make the file before the deploy",
}


def file_name_problem(name: str) -> str:
    """Returns why the name is invalid for a secret or config, or ""."""
    return "" if _NAME.fullmatch(name) else f"{name!r} is not a name (letters, digits, _, . and -, at most 128)"


def content_problem(content: bytes) -> str:
    """Returns why the content is invalid for a secret or config, or "". Never quotes the content."""
    if not content:
        return "is empty"
    return f"is larger than {FILE_BYTES_MAX >> 10} KiB" if len(content) > FILE_BYTES_MAX else ""


def settle_files(app: control.AppSpec, data: Mapping[str, Any], root: KeyPath, values: Mapping[Path, str]) -> None:
    """Gives the secrets and configs in use their cluster-wide names, and adds those that are not external to `app`.

    `values` maps the path of a definition, such as ("secrets", "password"), to the value of its `environment` variable.
    """
    definitions = {
        (kind, key): _read_definition(entry, kind, f"{app.name}_{key}", key, root[section][key])
        for section, kind in FILE_KINDS.items()
        for key, entry in entries(data.get(section), root[section]).items()
    }
    contents: dict[tuple[int, str], bytes] = {}
    for path, mount in root.findings.files:
        definition = definitions.get((mount.kind, mount.name))
        if definition is None:
            kind_name = FILE_KIND_NAMES[mount.kind]
            message = f"names the {kind_name} {mount.name!r}, which the file does not define under {kind_name}s"
            KeyPath(root.findings, path).refuse(message)
            continue
        mount.name = definition.name
        if not definition.source:
            continue
        key = (mount.kind, mount.name)
        content = definition.content if definition.content is not None else _read_content(definition, values)
        definition.content = content
        if key not in contents:
            app.files.add(
                kind=mount.kind,
                name=mount.name,
                content=content,
                labels=definition.labels,
                generate=definition.source == GENERATE,
            )
        elif contents[key] != content:
            definition.at.refuse(f"has the name {mount.name!r} of another one with other content")
        contents.setdefault(key, content)


@dataclass
class _Definition:
    """Holds one entry of the top-level `secrets` or `configs`."""

    at: KeyPath
    name: str  # its name in the cluster
    labels: dict[str, str]
    source: str = ""  # the key that supplies the content; empty if external
    value: str = ""  # the value of that key
    content: bytes | None = None  # cached after the first read


def _read_definition(value: Any, kind: int, name: str, key: str, at: KeyPath) -> _Definition:
    settings = {option: setting for option, setting in entries(value, at).items() if setting is not None}
    allowed_sources = [source for source in _SOURCES if source != "content" or kind == objects.FILE_KIND_CONFIG]
    for option in settings.keys() - {*allowed_sources, "name", "external", "labels"}:
        if not option.startswith("x-"):
            hint = f" ({_HINTS[option]})" if option in _HINTS else ""
            at[option].refuse(f"is not supported by Fairway{hint}")
    try:
        external = isinstance(settings.get("external"), dict) or Flag().parse(settings.get("external") or False)
        definition = _Definition(at, text_of(settings.get("name")) or (key if external else name), {})
        definition.labels.update({label: text or "" for _, label, text in pairs(settings.get("labels"), at["labels"])})
        sources = [source for source in allowed_sources if source in settings]
        if _generates(settings.get(GENERATE), kind, at[GENERATE]):
            sources = [*sources, GENERATE]
            settings[GENERATE] = ""
        if external and sources:
            at[sources[0]].refuse("has no effect on what is external")
        elif not external and len(sources) != 1:
            at.refuse(
                f"needs one of {', '.join(allowed_sources)}, or external: true"
                if GENERATE not in sources
                else _GENERATED_WITH_SOURCE
            )
        elif not external:
            definition.source, definition.value = sources[0], text_of(settings[sources[0]])
    except ValueError as error:
        at.refuse(str(error))
        return _Definition(at, name, {})
    if problem := file_name_problem(definition.name):
        at.refuse(problem)
    return definition


def _generates(value: Any, kind: int, at: KeyPath) -> bool:
    """Returns whether a secret's `x-fairway` mapping sets `generate`. Raises ValueError."""
    settings = entries(value, at)
    for key in settings.keys() - ({"generate"} if kind == objects.FILE_KIND_SECRET else set()):
        at[key].refuse("is not supported by Fairway (only a secret has a key here, which is generate)")
    return Flag().parse(settings.get("generate") or False)


def _read_content(definition: _Definition, values: Mapping[Path, str]) -> bytes:
    """Reads the content of a secret or config. Error messages never quote it."""
    at = definition.at[definition.source]
    text = definition.value
    if definition.source == GENERATE:
        return b""
    if definition.source == "file":
        try:
            content = at.findings.read_file(text, FILE_BYTES_MAX + 1)
        except OSError as error:
            at.refuse_as_missing(f"{text} cannot be read: {error.strerror or error}")
            return b""
    elif definition.source == "environment":
        if definition.at.path not in values:
            at.refuse_as_missing(f"names the variable {text}, which is not set")
            return b""
        content = values[definition.at.path].encode()
    else:
        content = text.encode()
    if problem := content_problem(content):
        is_withheld = not content and definition.source != "content"  # CI blanks secrets for pull requests, for example
        (at.refuse_as_missing if is_withheld else at.refuse)(problem)
    return content
