"""Builds findings of each level."""

from __future__ import annotations

from collections.abc import Sequence

from proto.doctor_pb2 import (
    FINDING_LEVEL_ERROR,
    FINDING_LEVEL_INFO,
    FINDING_LEVEL_WARNING,
    Finding,
)

LIST_ITEMS_MAX = 3  # list items shown in one finding


def error(check: str, message: str, advice: str) -> Finding:
    return Finding(level=FINDING_LEVEL_ERROR, check=check, message=message, advice=advice)


def warning(check: str, message: str, advice: str) -> Finding:
    return Finding(level=FINDING_LEVEL_WARNING, check=check, message=message, advice=advice)


def note(check: str, message: str, advice: str = "") -> Finding:
    return Finding(level=FINDING_LEVEL_INFO, check=check, message=message, advice=advice)


def shown_note(check: str, message: str, advice: str) -> Finding:
    """Returns a note that is printed even without `--all`. Unlike a warning, it leaves the exit status alone."""
    return Finding(level=FINDING_LEVEL_INFO, check=check, message=message, advice=advice, always_shown=True)


def format_list(items: Sequence[str]) -> str:
    """Joins the first few items of a list and says how many more there are."""
    omitted_count = len(items) - LIST_ITEMS_MAX
    return "; ".join(items[:LIST_ITEMS_MAX]) + (f"; and {omitted_count} more" if omitted_count > 0 else "")
