"""Defines forms: the fields of simple stored objects that operators create, list and remove.

One table supplies both the options of `fairway KIND create` and the validation in the client and the daemon.

A `Field` maps a command-line option to a protobuf field and a value type (spec/table.py). `at` is the option being
checked, and collects its errors.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable
from typing import Any

from spec.kinds import Text, text_of
from spec.problems import Diagnostics, KeyPath, Problem
from spec.table import Field, Table, value_of

NAME = Text(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", what="a name; use at most 63 lower-case letters, digits and -")


class Sealed(Text):
    """Reads secret text into a bytes field.

    The leader encrypts ("seals") it before storing it, and it is never shown.
    """

    def parse(self, value: Any) -> bytes:
        return text_of(value).removeprefix("\ufeff").strip().encode()

    def check(self, value: Any, at: KeyPath) -> None:
        super().check(value.decode(errors="replace"), at)


class SealedLines(Sealed):
    """Reads a repeatable secret option, with one line per value."""

    def parse(self, value: Any) -> bytes:
        return b"\n".join(map(super().parse, value if isinstance(value, list) else [value]))


def _ca_problem(text: str) -> str:
    is_valid = "BEGIN CERTIFICATE" in text and "PRIVATE KEY" not in text
    return "" if is_valid else "must be certificates in PEM, without a key"


CA_PEM = Text(rule=_ca_problem, characters_max=65_536)


class Form(Table):
    """Describes the fields and validation of one kind of stored object.

    `needs` lists the required keys. `rule` checks the fields against each other. `settle` fills in derived fields on
    the leader. `warning` returns the CLI's warning about a valid object, or "". `level` returns the feature level (the
    version of the cluster's data) below which a leader would ignore some of the object's fields, or 0.
    """

    def __init__(
        self,
        *fields: Field,
        needs: tuple[str, ...] = (),
        rule: Callable[[Any, KeyPath], None] | None = None,
        settle: Callable[[Any], None] | None = None,
        warning: Callable[[Any], str] = lambda _: "",
        level: Callable[[Any], int] = lambda _: 0,
    ) -> None:
        super().__init__(Field("name", "meta.name", NAME, "Unique in the cluster"), *fields)
        self.needs = ("name", *needs)
        self._rule = rule
        self._settle = settle
        self.warning = warning
        self.level = level

    def problems(self, message: Any) -> list[Problem]:
        """Returns all validation problems of the object. The client and the daemon both call it."""
        findings = Diagnostics()
        at = KeyPath(findings)
        for field in self.fields:
            holder, name = (message.meta, "name") if field.key == "name" else (message, field.target)
            if field.key in self.needs and value_of(holder, name) is None:
                at[field.key].refuse("is missing")
        self.check(message, at)
        if self._rule is not None:
            self._rule(message, at)
        return findings.problems

    def settle(self, message: Any) -> None:
        """Fills in derived fields. Call it before storing the object, once `problems` has found none."""
        if self._settle is not None:
            self._settle(message)


def table_of(reference: str) -> Table:
    """Imports the table named by "module:NAME"."""
    module, _, name = reference.partition(":")
    table = getattr(importlib.import_module(module), name)
    assert isinstance(table, Table), reference
    return table


def form_of(reference: str) -> Form:
    """Imports the form named by "module:NAME", as listed in spec/stored.py."""
    form = table_of(reference)
    assert isinstance(form, Form), reference
    return form
