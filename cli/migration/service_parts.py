"""Converts the settings that Docker represents the same way for Swarm services and for containers."""

from __future__ import annotations

import json
from collections.abc import Collection

from cli.migration.app import App, Part, duration, escaped, put
from spec.templates import placeholders_in

LOG_DRIVERS = frozenset({"json-file", "local", "none", "journald", "syslog", "fluentd"})


def image_of(image: str, as_typed: str = "", *, digest: str = "") -> str:
    """Returns the image name as a user would write it, pinned to `digest` if that is given.

    The digest that Docker added is dropped, unless the name has no tag.
    """
    name, at, own_digest = (as_typed or image).partition("@")
    if at and ":" not in name.rpartition("/")[2]:
        return f"{name}@{own_digest}"
    return f"{name}@{digest}" if digest else name


def healthcheck(given: Part | None) -> Part | None:
    if not given or not (given.get("Test") or any(given.values())):
        return None
    test = given.get("Test") or []
    if test[:1] == ["NONE"]:
        return {"disable": True}
    found: Part = {}
    if test[:1] == ["CMD-SHELL"] and len(test) == 2:
        found["test"] = escaped(test[1])
    elif test:
        found["test"] = [escaped(word) for word in test]
    put(
        found,
        interval=duration(given.get("Interval")),
        timeout=duration(given.get("Timeout")),
        retries=given.get("Retries"),
        start_period=duration(given.get("StartPeriod")),
        start_interval=duration(given.get("StartInterval")),
    )
    return found


def logging(app: App, service: str, driver: Part | None) -> Part | None:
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


def ulimits(given: list[Part] | None) -> dict[str, int | Part]:
    return {
        limit["Name"]: limit["Hard"]
        if limit["Soft"] == limit["Hard"]
        else {"soft": limit["Soft"], "hard": limit["Hard"]}
        for limit in given or ()
    }


def unknown(app: App, service: str, given: Part, known: Collection[str]) -> None:
    """Adds a note for every non-empty setting that is not in `known`, and so is not migrated."""
    for name, value in given.items():
        if name not in known and value not in (None, "", [], {}, 0, False):
            app.note(f"Docker's setting {name} ({json.dumps(value)[:80]}) of {service} is not carried over.")


def check_templates(app: App, service: str, given: Part) -> None:
    mounts = given.get("Mounts") or ()
    paths = [*(mount["Target"] for mount in mounts), *(mount["Source"] for mount in mounts if mount["Type"] == "bind")]
    if any(map(placeholders_in, paths)):
        app.note(f"{service} has Swarm templates in the paths of mounts, which Fairway does not fill in.")
