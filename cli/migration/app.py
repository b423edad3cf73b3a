"""Describes an app found on Docker: the content of its Compose file and the steps to migrate it."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any

from cli.printing.humanize import exact_duration

JsonObject = dict[str, Any]  # a JSON object from Docker's API, or a mapping in a Compose file


@dataclass(frozen=True)
class Copy:
    """Describes data to copy into a volume. `command` writes it to standard output as a tar archive."""

    volume: str
    what: str  # a description, such as "the volume shop_data on old-1"
    command: str


@dataclass
class App:
    """Holds an app's Compose sections and migration steps. `files` are written next to the Compose file."""

    name: str
    origin: str  # a description, such as "the stack shop"
    services: dict[str, JsonObject] = field(default_factory=dict)
    networks: dict[str, JsonObject] = field(default_factory=dict)
    volumes: dict[str, JsonObject] = field(default_factory=dict)
    configs: dict[str, JsonObject] = field(default_factory=dict)
    secrets: dict[str, JsonObject] = field(default_factory=dict)
    files: dict[str, bytes] = field(default_factory=dict)
    variables: dict[str, str] = field(default_factory=dict)  # secret values extracted from the services' settings
    preparations: dict[str, list[str]] = field(default_factory=dict)  # by purpose; run before the old app stops
    stops: list[str] = field(default_factory=list)  # commands that stop the old app
    copies: list[Copy] = field(default_factory=list)
    folders: dict[str, str] = field(default_factory=dict)  # "HOST:PATH" -> the volume that replaces the folder
    starts_again: list[str] = field(default_factory=list)  # commands that undo `stops`
    removals: list[str] = field(default_factory=list)  # commands that remove the old app after the migration
    needs: set[str] = field(default_factory=set)  # apps that must be deployed first
    notes: list[str] = field(default_factory=list)

    def note(self, text: str) -> None:
        """Adds a note about something that is not migrated, and what to do instead."""
        if text not in self.notes:
            self.notes.append(text)

    def prepare(self, purpose: str, command: str) -> None:
        commands = self.preparations.setdefault(purpose, [])
        if command not in commands:
            commands.append(command)


def name_of(text: str) -> str:
    """Converts a string to a valid service, network or app name, which must be usable in DNS."""
    return re.sub(r"[^a-z0-9_-]+", "-", text.lower()).strip("-_")[:63].rstrip("-_") or "app"


def put_non_empty(mapping: JsonObject, **entries: Any) -> None:
    """Adds the non-empty entries to `mapping`. Empty values are Docker's defaults."""
    mapping.update({name: value for name, value in entries.items() if value not in (None, "", [], {}, 0, False)})


def escaped(text: str) -> str:
    """Doubles dollar signs, which would otherwise start a variable in a Compose file."""
    return text.replace("$", "$$")


def duration(nanoseconds: int | None) -> str:
    """Formats a duration like "1m30s". Returns "" for 0."""
    milliseconds = (nanoseconds or 0) // 1_000_000
    return exact_duration(milliseconds, "hms") if milliseconds else ""


def size(count: int | None) -> str | int | None:
    """Formats a size like "64M". Returns the byte count if no unit divides it evenly."""
    for unit, length in (("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10)):
        if count and count % length == 0:
            return f"{count // length}{unit}"
    return count


def cpus(nano_cpus: int | None) -> str:
    return f"{nano_cpus / 1e9:g}" if nano_cpus else ""
