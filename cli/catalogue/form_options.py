"""The options of a command, with those of its form: one for each field of what it creates."""

from __future__ import annotations

from collections.abc import Iterator

from cli.catalogue.command import Command, Option, flag, option, repeated


def options_of(command: Command) -> tuple[Option, ...]:
    """Forms are read only here: most command lines need none. A field's label stands for its value in the help."""
    return (*command.options, *_form_options(command.form)) if command.form else command.options


def _form_options(place: str) -> Iterator[Option]:
    from spec.forms import Form, Sealed, SealedLines, table_of
    from spec.kinds import Flag, TextList

    table = table_of(place)
    needs = table.needs if isinstance(table, Form) else ()
    for field in table.fields:
        if field.key == "name":
            continue
        name, metavar, about = f"--{field.key}", field.label or field.key.upper(), field.about
        if isinstance(field.kind, Flag):
            yield flag(name, help=about)
        elif isinstance(field.kind, TextList | SealedLines):
            yield repeated(name, metavar=metavar, help=f"{about}; may be repeated")
        else:
            more = "; - for standard input" if isinstance(field.kind, Sealed) else ""
            yield option(name, metavar=metavar, default="", required=field.key in needs, help=about + more)
