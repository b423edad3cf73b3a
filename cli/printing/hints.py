"""Adds the current --tenant to the commands that messages suggest, so that they work when pasted."""

from __future__ import annotations

from contextvars import ContextVar

from spec.formatting import for_tenant

TENANT: ContextVar[str] = ContextVar("tenant", default="")  # as given with --tenant


def with_tenant(text: str) -> str:
    """Adds --tenant to the commands in one of Fairway's messages. Never use it on a task's output."""
    return for_tenant(text, TENANT.get())
