"""Defines the names under which errors of the leader's main planners are stored."""

from __future__ import annotations

ORCHESTRATOR = "orchestrator"
DISTRIBUTION = "distribution"
