"""An app as it was found under Docker: its Compose file as data, and what a person has to do to move it."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any

from cli.printing.words import exact_duration

Part = dict[str, Any]


@dataclass(frozen=True)
class Copy:
    """Data that moves into a volume. `command` writes a tar archive of it to standard output."""

    volume: str
    what: str  # "the volume shop_data on old-1"
    command: str


@dataclass
class App:
    """`compose` has the sections of a Compose file; `files` are written beside it."""

    name: str
    origin: str  # "the stack shop"
    services: dict[str, Part] = field(default_factory=dict)
    networks: dict[str, Part] = field(default_factory=dict)
    volumes: dict[str, Part] = field(default_factory=dict)
    configs: dict[str, Part] = field(default_factory=dict)
    secrets: dict[str, Part] = field(default_factory=dict)
    files: dict[str, bytes] = field(default_factory=dict)
    variables: dict[str, str] = field(default_factory=dict)  # secrets among the variables of services
    preparations: dict[str, list[str]] = field(default_factory=dict)  # what for -> commands, before anything stops
    stops: list[str] = field(default_factory=list)  # commands
    copies: list[Copy] = field(default_factory=list)
    folders: dict[str, str] = field(default_factory=dict)  # "HOST:PATH" -> the volume that takes what is in it
    starts_again: list[str] = field(default_factory=list)  # commands that undo `stops`
    removals: list[str] = field(default_factory=list)  # commands, when all is well
    needs: set[str] = field(default_factory=set)  # apps that are deployed first
    notes: list[str] = field(default_factory=list)

    def note(self, text: str) -> None:
        """Something that is not carried over, with what to do instead."""
        if text not in self.notes:
            self.notes.append(text)

    def prepare(self, why: str, command: str) -> None:
        commands = self.preparations.setdefault(why, [])
        if command not in commands:
            commands.append(command)


def name_of(text: str) -> str:
    """As a service, network or app may be called: it is a name in DNS."""
    return re.sub(r"[^a-z0-9_-]+", "-", text.lower()).strip("-_")[:63].rstrip("-_") or "app"


def put(part: Part, **entries: Any) -> None:
    """Adds what says something: empty values are what Docker means anyway."""
    part.update({name: value for name, value in entries.items() if value not in (None, "", [], {}, 0, False)})


def escaped(text: str) -> str:
    """In a Compose file a dollar sign begins a variable."""
    return text.replace("$", "$$")


def duration(nanoseconds: int | None) -> str:
    """ "1m30s"; empty for 0."""
    milliseconds = (nanoseconds or 0) // 1_000_000
    return exact_duration(milliseconds, "hms") if milliseconds else ""


def size(count: int | None) -> str | int | None:
    """ "64M"; bytes where they make no round number."""
    for unit, length in (("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10)):
        if count and count % length == 0:
            return f"{count // length}{unit}"
    return count


def cpus(nano_cpus: int | None) -> str:
    return f"{nano_cpus / 1e9:g}" if nano_cpus else ""
