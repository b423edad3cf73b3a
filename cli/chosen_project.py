"""Holds Compose's options before a command that takes names, as in `fairway -p shop logs web`."""

from __future__ import annotations

import argparse
from contextvars import ContextVar

# They stand in for the current folder, and confine bare names to their app.
CHOSEN_PROJECT: ContextVar[argparse.Namespace | None] = ContextVar("project", default=None)
