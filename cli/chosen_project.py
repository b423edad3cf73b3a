"""Holds the Compose options given before a command, as in `fairway -p shop logs web`."""

from __future__ import annotations

import argparse
from contextvars import ContextVar

# These options select the app instead of the current folder. Unqualified names are looked up only in that app.
CHOSEN_PROJECT: ContextVar[argparse.Namespace | None] = ContextVar("project", default=None)
