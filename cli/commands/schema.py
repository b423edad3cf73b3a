"""Implements `schema`, which prints the schema that editors use to validate and complete Compose files."""

from __future__ import annotations

import argparse

from connection.failure import EXIT_OK
from spec.schema import text


def compose(options: argparse.Namespace) -> int:
    print(text(), end="")
    return EXIT_OK
