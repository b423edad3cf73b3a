"""Converts the settings that Docker represents the same way for Swarm services and for containers."""

from __future__ import annotations

import json
from collections.abc import Collection

from cli.migration.app import App, JsonObject, duration, escaped, put_non_empty
from spec.templates import placeholders_in

LOG_DRIVERS = frozenset({"json-file", "local", "none", "journald", "syslog", "fluentd"})


def image_of(image: str, as_typed: str = "", *, digest: str = "") -> str:
    """Returns the image name as a user would write it, pinned to `digest` if that is given.

    The digest that Docker added is dropped, unless the name has no tag.
    """
    name, at, existing_digest = (as_typed or image).partition("@")
    if at and ":" not in name.rpartition("/")[2]:
        return f"{name}@{existing_digest}"
    return f"{name}@{digest}" if digest else name


def healthcheck(config: JsonObject | None) -> JsonObject | None:
    if not config or not (config.get("Test") or any(config.values())):
        return None
    test = config.get("Test") or []
    if test[:1] == ["NONE"]:
        return {"disable": True}
    section: JsonObject = {}
    if test[:1] == ["CMD-SHELL"] and len(test) == 2:
        section["test"] = escaped(test[1])
    elif test:
        section["test"] = [escaped(word) for word in test]
    put_non_empty(
        section,
        interval=duration(config.get("Interval")),
        timeout=duration(config.get("Timeout")),
        retries=config.get("Retries"),
        start_period=duration(config.get("StartPeriod")),
        start_interval=duration(config.get("StartInterval")),
    )
    return section


def logging(app: App, service: str, driver: JsonObject | None) -> JsonObject | None:
    """Returns the `logging` section, or None for default settings and unsupported drivers.

    `driver` has the keys Name and Options (Swarm), or Type and Config (containers).
    """
    if not driver:
        return None
    name = driver.get("Name") or driver.get("Type") or "json-file"
    options = {key: escaped(value) for key, value in (driver.get("Options") or driver.get("Config") or {}).items()}
    if name not in LOG_DRIVERS:
        app.note(
            f"{service} used the log driver {name}. `fairway logs` shows its logs, and the drivers journald, syslog, "
            "fluentd and otlp forward them."
        )
        return None
    if name == "json-file":
        return {"options": options} if options else None
    if name == "local" and not options:
        return None
    return {"driver": name} | ({"options": options} if options else {})


def ulimits(limits: list[JsonObject] | None) -> dict[str, int | JsonObject]:
    return {
        limit["Name"]: limit["Hard"]
        if limit["Soft"] == limit["Hard"]
        else {"soft": limit["Soft"], "hard": limit["Hard"]}
        for limit in limits or ()
    }


def note_unhandled_settings(app: App, service: str, settings: JsonObject, handled_keys: Collection[str]) -> None:
    """Adds a note for every non-empty setting that is not in `handled_keys`, and so is not migrated."""
    for name, value in settings.items():
        if name not in handled_keys and value not in (None, "", [], {}, 0, False):
            app.note(f"Docker's setting {name} ({json.dumps(value)[:80]}) of {service} is not carried over.")


def check_templates(app: App, service: str, container: JsonObject) -> None:
    mounts = container.get("Mounts") or ()
    paths = [*(mount["Target"] for mount in mounts), *(mount["Source"] for mount in mounts if mount["Type"] == "bind")]
    if any(map(placeholders_in, paths)):
        app.note(f"{service} has Swarm templates in the paths of mounts, which Fairway does not fill in.")
