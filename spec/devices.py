"""Parses requests for Container Device Interface (CDI) devices, such as GPUs.

They come from `gpus`, `deploy.resources.reservations.devices`, names in `devices`, and `x-fairway.devices`. KINDS maps
Compose's driver names to CDI device kinds.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `at` is the key being checked, and
collects its errors.
"""

from __future__ import annotations

from typing import Any

from proto import objects_pb2 as objects
from proto.rules.device_rules import (
    DEVICES_MAX,
    REQUESTS_MAX,
    format_device_request,
    is_kind,
    parse_property,
    requests_problem,
    split_name,
)
from spec.kinds import Custom, Integer, Schema, elements, entries, set_changes, text_of
from spec.problems import KeyPath
from spec.table import Field

KINDS = {"nvidia": "nvidia.com/gpu", "amd": "amd.com/gpu", "intel": "intel.com/gpu"}
KIND_DEFAULT = KINDS["nvidia"]  # as in Docker
ALL = ("all", "-1")


def is_cdi_name(text: str) -> bool:
    """Returns whether a `devices` entry is a CDI name (vendor.com/class=name) rather than a path."""
    return "=" in text and not text.startswith("/")


def add_named(text: str, resources: Any, at: KeyPath) -> None:
    """Adds a request for a `devices` entry that is a CDI name."""
    kind_and_name = split_name(text)
    if kind_and_name is None:
        at.refuse(f"{text!r} is neither a path below /dev nor a device by CDI such as nvidia.com/gpu=0")
    else:
        _add(objects.DeviceRequest(kind=kind_and_name[0], names=[kind_and_name[1]]), resources, at)


def _add(request: objects.DeviceRequest, resources: Any, at: KeyPath) -> None:
    """Adds a request, merging named devices of the same kind into one.

    The search for duplicates stops at the limits that `_check` enforces.
    """
    existing = next(
        (other for other in resources.devices[:REQUESTS_MAX] if other.names and other.kind == request.kind), None
    )
    if request.names and existing is not None:
        for name in request.names:
            if len(existing.names) > DEVICES_MAX or name not in existing.names:
                existing.names.append(name)
    else:
        resources.devices.append(request)


def _read_gpus(value: Any, spec: Any, at: KeyPath) -> None:
    """Parses `gpus`: "all", a number, or a list in the format of `reservations.devices`."""
    if isinstance(value, list):
        for key_path, entry in elements(value, at):
            _read_reserved_devices(entry, spec.resources, key_path, gpus=True)
        return
    _add(objects.DeviceRequest(kind=KIND_DEFAULT, count=_parse_count(value, at)), spec.resources, at)


def _read_reservations(value: Any, spec: Any, at: KeyPath) -> None:
    for key_path, entry in elements(value, at):
        _read_reserved_devices(entry, spec.resources, key_path, gpus=False)


def _read_reserved_devices(value: Any, resources: Any, at: KeyPath, *, gpus: bool) -> None:
    fields = entries(value, at)
    if fields.get("options"):
        at["options"].refuse("is not supported by Fairway (a CDI specification defines how a device is passed on)")
    for key in fields.keys() - {"driver", "count", "capabilities", "device_ids", "options"}:
        at[key].refuse("is not supported by Fairway")
    capabilities = [text_of(item) for _, item in elements(fields.get("capabilities"), at["capabilities"])]
    names = [text_of(item) for _, item in elements(fields.get("device_ids"), at["device_ids"])]
    driver = text_of(fields.get("driver"))
    if not gpus and not capabilities:
        at.refuse("needs capabilities, such as [gpu]")
        return
    kind = _kind(driver, gpus or any(item == "gpu" or item.startswith("nvidia") for item in capabilities), at)
    if names and fields.get("count") not in (None, 0, -1):
        at["count"].refuse("cannot be combined with device_ids")
    elif names:
        for name in names:
            kind_and_name = split_name(name) or (kind, name)
            if kind_and_name[0]:
                _add(
                    objects.DeviceRequest(kind=kind_and_name[0], names=[kind_and_name[1]]), resources, at["device_ids"]
                )
            elif driver == "cdi":
                at["device_ids"].refuse(f"{name!r} is not a device by CDI such as nvidia.com/gpu=0")
    elif driver == "cdi":
        at.refuse("needs device_ids with the driver cdi")
    elif kind:
        count = _parse_count(fields["count"], at["count"]) if fields.get("count") is not None else 0
        _add(objects.DeviceRequest(kind=kind, count=count), resources, at)


def _kind(driver: str, gpus: bool, at: KeyPath) -> str:
    """Returns the driver's CDI kind, or "" if the driver is invalid or is `cdi`, whose ids include their kind."""
    if driver == "cdi":
        return ""
    if not driver and gpus:
        return KIND_DEFAULT
    if driver in KINDS or is_kind(driver):
        return KINDS.get(driver, driver)
    problem = f"has an unknown driver, {driver!r}" if driver else "needs a driver"
    at.refuse(f"{problem}; write {', '.join(KINDS)}, cdi, or a kind of CDI device such as vendor.com/class")
    return ""


def _parse_count(value: Any, at: KeyPath) -> int:
    """Parses a device count. Returns 0 for all devices."""
    if text_of(value).strip() in ALL:
        return 0
    try:
        return Integer(1, DEVICES_MAX).parse(value)
    except ValueError as error:
        at.refuse(str(error))
        return 1


def _read_devices(value: Any, spec: Any, at: KeyPath) -> None:
    """Parses `x-fairway.devices`."""
    for key_path, entry in elements(value, at):
        fields = entries(entry, key_path)
        for key in fields.keys() - {"kind", "count", "names", "properties"}:
            key_path[key].refuse("is not supported by Fairway")
        request = objects.DeviceRequest(kind=text_of(fields.get("kind")))
        if not request.kind:
            key_path.refuse("needs a kind, such as nvidia.com/gpu")
            continue
        if "names" in fields:
            request.names.extend(text_of(name) for _, name in elements(fields["names"], key_path["names"], single=True))
            for key in ("count", "properties"):
                if key in fields:
                    key_path[key].refuse("has no effect together with names")
        else:
            request.count = _parse_count(fields["count"], key_path["count"]) if "count" in fields else 1
            request.properties.extend(_parse_properties(fields.get("properties"), key_path["properties"]))
        _add(request, spec.resources, key_path)


def _parse_properties(value: Any, at: KeyPath) -> list[str]:
    conditions = []
    texts = [f"{name} == {text_of(expected)}" for name, expected in value.items()] if isinstance(value, dict) else value
    for key_path, text in elements(texts, at):
        if (parsed := parse_property(text_of(text))) is None:
            key_path.refuse(f'{text!r} is not a condition; write it like "model == A100"')
        else:
            conditions.append(f"{parsed[0]} {'==' if parsed[1] else '!='} {parsed[2]}")
    return conditions


def _check(value: Any, at: KeyPath) -> None:
    if problem := requests_problem(value):
        at.refuse(problem)


class Requests(Custom):
    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        return set_changes(label, old, new, format_device_request) or [f"{label}s changed"]


_COUNT: Schema = {"type": ["integer", "string"], "description": "a number, or all"}
_RESERVATION_SCHEMA: Schema = {
    "type": "object",
    "properties": {
        "driver": {"type": "string"},
        "count": _COUNT,
        "capabilities": {"type": "array", "items": {"type": "string"}},
        "device_ids": {"type": "array", "items": {"type": ["string", "integer"]}},
    },
    "additionalProperties": False,
}
_REQUEST_SCHEMA: Schema = {
    "type": "object",
    "properties": {
        "kind": {"type": "string"},
        "count": _COUNT,
        "names": {"type": ["array", "string"]},
        "properties": {"type": ["array", "object"]},
    },
    "required": ["kind"],
    "additionalProperties": False,
}
_DESCRIPTION = "[GPUs and other devices](devices.md)"
DEVICES = (
    Field(
        "gpus",
        "",
        Custom(_read_gpus, schema={"anyOf": [_COUNT, {"type": "array", "items": _RESERVATION_SCHEMA}]}),
        _DESCRIPTION,
    ),
    Field(
        "deploy.resources.reservations.devices",
        "",
        Custom(_read_reservations, schema={"type": "array", "items": _RESERVATION_SCHEMA}),
        _DESCRIPTION,
    ),
    Field(
        "x-fairway.devices", "", Custom(_read_devices, schema={"type": "array", "items": _REQUEST_SCHEMA}), _DESCRIPTION
    ),
    Field("x-fairway.devices", "resources.devices", Requests(lambda value, spec, at: None, _check), label="device"),
)
