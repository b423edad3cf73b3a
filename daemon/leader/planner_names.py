"""Names the leader's main planners, as stored faults refer to them."""

from __future__ import annotations

ORCHESTRATOR = "orchestrator"
DISTRIBUTION = "distribution"
