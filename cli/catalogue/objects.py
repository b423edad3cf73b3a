"""Generates `create`, `ls`, `show` and `rm` for simple kinds of objects, such as webhooks and issuers.

STORED describes each kind. Simple kinds have a `form`: a table of fields, from which the options of `create` are
generated. A kind's `family` is the words that its commands begin with, such as "chaos fault". Its `word` is its name
in the API, `about` its help text, and `lister` a function that replaces the generic `ls`.
"""

from __future__ import annotations

from collections.abc import Iterator

from cli.catalogue.command import ALL_TENANTS, OUTPUT, QUIET, Command, option
from spec.stored import STORED, Stored, with_article


def _commands(kind: Stored) -> Iterator[Command]:
    kind_name = kind.word
    family = kind.family
    metavar = kind.word.upper()
    example_name = kind.example.partition(" ")[0]
    names = option("names", metavar=metavar, nargs="+")
    yield Command(
        f"{family} create",
        "cli.commands.objects:create",
        f"Create {with_article(kind_name)}.",
        (f"fairway {family} create {kind.example}",),
        (option("name", metavar="NAME", help=f"name of the new {kind_name}"), OUTPUT),
        form=kind.form,
    )
    yield Command(
        f"{family} ls",
        kind.lister or "cli.commands.objects:ls",
        f"List {kind.plural}.",
        (f"fairway {family} ls",),
        (ALL_TENANTS, QUIET, OUTPUT),
    )
    yield Command(
        f"{family} show",
        "cli.commands.objects:inspect",
        f"Show the details of {kind.plural}.",
        (f"fairway {family} show {example_name}",),
        (names, OUTPUT),
    )
    yield Command(
        f"{family} rm",
        "cli.commands.objects:remove",
        f"Remove {kind.plural}.",
        (f"fairway {family} rm {example_name}",),
        (names,),
    )


OBJECTS = tuple(command for kind in STORED if kind.form for command in _commands(kind))
OBJECT_FAMILIES = {kind.family: kind.about for kind in STORED if kind.form}
