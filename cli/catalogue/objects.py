"""Generates `create`, `ls`, `show` and `rm` for the object kinds that a form fully describes (spec/forms.py)."""

from __future__ import annotations

from collections.abc import Iterator

from cli.catalogue.command import ALL_TENANTS, OUTPUT, QUIET, Command, option
from spec.stored import STORED, Stored, with_article


def _commands(row: Stored) -> Iterator[Command]:
    word = row.word
    family = row.family
    metavar = row.word.upper()
    name = row.example.partition(" ")[0]
    names = option("names", metavar=metavar, nargs="+")
    yield Command(
        f"{family} create",
        "cli.commands.objects:create",
        f"Create {with_article(word)}.",
        (f"fairway {family} create {row.example}",),
        (option("name", metavar="NAME", help=f"name of the new {word}"), OUTPUT),
        form=row.form,
    )
    yield Command(
        f"{family} ls",
        row.lister or "cli.commands.objects:ls",
        f"List {row.plural}.",
        (f"fairway {family} ls",),
        (ALL_TENANTS, QUIET, OUTPUT),
    )
    yield Command(
        f"{family} show",
        "cli.commands.objects:inspect",
        f"Show the details of {row.plural}.",
        (f"fairway {family} show {name}",),
        (names, OUTPUT),
    )
    yield Command(
        f"{family} rm",
        "cli.commands.objects:remove",
        f"Remove {row.plural}.",
        (f"fairway {family} rm {name}",),
        (names,),
    )


OBJECTS = tuple(command for row in STORED if row.form for command in _commands(row))
OBJECT_FAMILIES = {row.family: row.about for row in STORED if row.form}
