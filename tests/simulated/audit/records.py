"""Reads the audit log of a simulated cluster through the command line."""

from __future__ import annotations

import json
from typing import Any

APP = """
name: {name}
services:
  web:
    image: static-web:1
    environment: {{PASSWORD: hunter2}}
"""
IN_RED = ("--tenant", "red", "--detach", "--pull", "never")


def lines_of(caller: Any, command: str, *arguments: str, **options: Any) -> list[dict[str, Any]]:
    """`caller`: a Cluster or a Holder."""
    return [
        json.loads(line) for line in caller.fairway(command, "-o", "json", *arguments, **options).stdout.splitlines()
    ]


def records(caller: Any, *arguments: str, action: str = "", **options: Any) -> list[dict[str, Any]]:
    return [each for each in lines_of(caller, "audit", *arguments, **options) if action in ("", each["action"])]
