"""`create`, `ls`, `inspect` and `rm` of stored kinds that are nothing but their fields (spec/forms.py)."""

from __future__ import annotations

from collections.abc import Iterator

from cli.catalogue.command import ALL_TENANTS, OUTPUT, QUIET, Command, option
from spec.stored import STORED, Stored


def _commands(row: Stored) -> Iterator[Command]:
    word, metavar = row.word, row.word.upper()
    name = row.example.partition(" ")[0]
    names = option("names", metavar=metavar, nargs="+")
    yield Command(
        f"{word} create",
        "cli.commands.objects:create",
        f"Create a {word}.",
        (f"fairway {word} create {row.example}",),
        (option("name", metavar="NAME", help=f"name of the new {word}"), OUTPUT),
        form=row.form,
    )
    yield Command(
        f"{word} ls",
        "cli.commands.objects:ls",
        f"List {row.plural}.",
        (f"fairway {word} ls",),
        (ALL_TENANTS, QUIET, OUTPUT),
    )
    yield Command(
        f"{word} inspect",
        "cli.commands.objects:inspect",
        f"Show the details of {row.plural}.",
        (f"fairway {word} inspect {name}",),
        (names, OUTPUT),
    )
    yield Command(
        f"{word} rm",
        "cli.commands.objects:remove",
        f"Remove {row.plural}.",
        (f"fairway {word} rm {name}",),
        (names,),
    )


OBJECTS = tuple(command for row in STORED if row.form for command in _commands(row))
OBJECT_FAMILIES = {row.word: row.about for row in STORED if row.form}
