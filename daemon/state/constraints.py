"""Constraints as spec/constraints.py has them; what cannot be read is refused."""

from __future__ import annotations

from collections.abc import Iterable

from daemon.errors import Refused
from spec import constraints
from spec.constraints import LABEL_PREFIX, Constraint, first_refusal, values_of

__all__ = ["LABEL_PREFIX", "Constraint", "first_refusal", "parse", "parse_all", "values_of"]


def parse(text: str) -> Constraint:
    """Raises Refused."""
    try:
        return constraints.parse(text)
    except ValueError as error:
        raise Refused(str(error)) from None


def parse_all(texts: Iterable[str]) -> list[Constraint]:
    """Raises Refused for the first that cannot be read."""
    return [parse(text) for text in texts]
