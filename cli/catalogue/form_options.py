"""Generates a command's options from its "form": a table of the fields of the object that the command creates.

A field's `kind` is its type, and `about` its help text. A form's `needs` are its required fields.
`Sealed` and `SealedLines` are secrets, which the cluster stores encrypted.
"""

from __future__ import annotations

from collections.abc import Iterator

from cli.catalogue.command import Command, Option, flag, option, repeatable


def options_of(command: Command) -> tuple[Option, ...]:
    """Returns the command's own options and one for each field of its form.

    The form is loaded only here, since most command lines need none. A field's label becomes the option's metavar.
    """
    return (*command.options, *_form_options(command.form)) if command.form else command.options


def _form_options(form_name: str) -> Iterator[Option]:
    from spec.forms import Form, Sealed, SealedLines, table_of
    from spec.kinds import Flag, TextList

    table = table_of(form_name)
    required = table.needs if isinstance(table, Form) else ()
    for field in table.fields:
        if field.key == "name":
            continue
        name = f"--{field.key}"
        metavar = field.label or field.key.upper()
        description = field.about
        if isinstance(field.kind, Flag):
            yield flag(name, help=description)
        elif isinstance(field.kind, TextList | SealedLines):
            yield repeatable(name, metavar=metavar, help=f"{description}; may be repeated")
        else:
            suffix = "; - for standard input" if isinstance(field.kind, Sealed) else ""
            yield option(name, metavar=metavar, default="", required=field.key in required, help=description + suffix)
