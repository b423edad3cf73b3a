"""Names in gRPC's metadata that daemons and clients agree on."""

from __future__ import annotations

REFUSAL_CODE = "fairway-code"  # trailing, with every refusal by a daemon: what is refused, for programs
