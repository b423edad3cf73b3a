"""Validates the setting `[join] addresses`, whose entries tell a host where to look for its cluster. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from proto.rules.addresses import split_host_port

LAN = "lan"  # the entry that makes a host search its local network
PROGRAM_PREFIX = "exec:"
ENTRIES_MAX = 64
TOKEN_FILE_DEFAULT = "/etc/fairway/join-token"  # noqa: S105 - a path


def command_of(entry: str) -> list[str]:
    """Splits `exec:PROGRAM ARGUMENT...` into arguments, as a shell would. Raises ValueError."""
    try:
        arguments = shlex.split(entry.removeprefix(PROGRAM_PREFIX))
    except ValueError:
        raise ValueError(f"{entry!r} has a quote that is not closed") from None
    if not arguments or not arguments[0].startswith("/") or not entry.isprintable():
        raise ValueError(f"{entry!r} does not name a program by its absolute path, as exec:/usr/local/bin/voters does")
    return arguments


def entries_error(entries: Sequence[str]) -> str | None:
    """Returns an error message, or None if all entries are valid."""
    if len(entries) > ENTRIES_MAX:
        return f"{len(entries)} addresses are given; the limit is {ENTRIES_MAX}"
    for entry in entries:
        try:
            if entry.startswith(PROGRAM_PREFIX):
                command_of(entry)
            else:
                split_host_port(entry, 0)
        except ValueError as error:
            return str(error)
    return None
