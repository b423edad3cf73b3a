"""Commands that a message suggests must work when they are pasted, so they keep the --tenant of this one."""

from __future__ import annotations

from contextvars import ContextVar

from spec.formatting import for_tenant

TENANT: ContextVar[str] = ContextVar("tenant", default="")  # as given with --tenant


def with_tenant(text: str) -> str:
    """For Fairway's own messages, never for what a task prints."""
    return for_tenant(text, TENANT.get())
