"""Describes on whose behalf the leader makes an automatic change, for access checks and the audit log. Pure.

An `Admit` function runs a plan for such a change, checks it against its author's rights and adds an audit record
(daemon/access/on_behalf.py).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from daemon.state.draft import Draft, Plan
from proto.rollouts_pb2 import Author


@dataclass(frozen=True)
class Cause:
    action: str  # as in the audit log
    tenant: str
    app: str
    actor: str = "leader"
    author: Author | None = None  # None if the cluster acts on nobody's behalf
    details: Mapping[str, str] = field(default_factory=dict)


Admit = Callable[[Draft, Cause, Plan[object]], None]
