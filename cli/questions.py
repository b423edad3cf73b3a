"""Asks for confirmation on a terminal before destructive actions. Scripts are never asked."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence

from cli.printing import humanize
from connection.failure import CommandFailed
from connection.plain_text import escape_controls
from proto.objects_pb2 import Volume


def has_terminal() -> bool:
    return sys.stdin.isatty() and sys.stderr.isatty()


def asks_first(options: argparse.Namespace) -> bool:
    """Returns whether to prompt for confirmation: there is a terminal, and --yes was not given."""
    return not options.yes and has_terminal()


def agrees(question: str) -> bool:
    """Asks a yes-or-no question, and returns whether the answer is yes."""
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def confirm_deleting(operation: str, volumes: Sequence[Volume], to_trash: bool = False) -> None:
    """Asks before volumes are deleted, and raises CommandFailed if the user declines.

    `to_trash` means that their data stay on their host for a while, and can be restored.
    """
    if not volumes:
        return
    names = sorted(escape_controls("/".join(filter(None, (volume.app, volume.meta.name)))) for volume in volumes)
    heading = f"This deletes {humanize.plural(len(names), 'volume')} with all data:"
    if to_trash:
        heading = f"This moves {humanize.plural(len(names), 'volume')} with all data to the trash:"
    if not agrees("\n  ".join([heading, *names]) + ("\nRemove?" if to_trash else "\nDelete?")):
        raise CommandFailed(operation, "nothing was removed")
