"""Derives the name that a server gets in the cluster."""

from __future__ import annotations

import re

NAME_CHARACTERS_MAX = 63


def node_name_from_hostname(hostname: str) -> str:
    """Returns the default node name: the host name in lower case with invalid characters replaced, or "host"."""
    name = re.sub(r"[^a-z0-9.-]", "-", hostname.lower())[:NAME_CHARACTERS_MAX].strip("-.")
    return name or "host"
