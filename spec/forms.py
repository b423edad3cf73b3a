"""Stored kinds that are nothing but their fields: operators create, list and remove them, and other parts act on them.

One table gives the options of `fairway KIND create` and the checks of client and daemon.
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
    """A text in a field of bytes. The leader seals it before it is stored, and it is never shown."""

    def parse(self, value: Any) -> bytes:
        return text_of(value).removeprefix("\ufeff").strip().encode()

    def check(self, value: Any, at: KeyPath) -> None:
        super().check(value.decode(errors="replace"), at)


class SealedLines(Sealed):
    """The same for an option that may be repeated."""

    def parse(self, value: Any) -> bytes:
        return b"\n".join(map(super().parse, value if isinstance(value, list) else [value]))


def _ca_problem(text: str) -> str:
    public = "BEGIN CERTIFICATE" in text and "PRIVATE KEY" not in text
    return "" if public else "must be certificates in PEM, without a key"


CA_PEM = Text(rule=_ca_problem, characters_max=65_536)


class Form(Table):
    """`needs`: keys that must be given. `rule` checks the fields together. `settle` sets what follows from the other
    fields, on the leader. `warning` gives what the CLI says of one without problems, or nothing. `level`: the feature
    level without which a leader would ignore some of its fields, or 0."""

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
        self.needs, self._rule, self._settle, self.warning = ("name", *needs), rule, settle, warning
        self.level = level

    def problems(self, message: Any) -> list[Problem]:
        """Everything that is wrong with one, as client and daemon see it."""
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
        """Before it is stored, and after `problems` has found none."""
        if self._settle is not None:
            self._settle(message)


def table_of(place: str) -> Table:
    """ "module:NAME"."""
    module, _, name = place.partition(":")
    found = getattr(importlib.import_module(module), name)
    assert isinstance(found, Table), place
    return found


def form_of(place: str) -> Form:
    """The same, as spec/stored.py has it."""
    found = table_of(place)
    assert isinstance(found, Form), place
    return found
