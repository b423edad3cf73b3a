"""Policies as values: who may reach whom. Made by the daemon, read by the planners; pure.

A service that a policy with rules for a direction selects is closed in that direction, but for what a rule of any such
policy allows, as in Kubernetes. Policies that only count (`dry_run`) close and open nothing.
"""

from __future__ import annotations

from dataclasses import dataclass, field

PROTOCOLS = {"tcp": 6, "udp": 17, "sctp": 132}
ANY_REGION = "*"


@dataclass(frozen=True, slots=True)
class Selector:
    """Services that match all that is given; empty: any. The tenant is never empty."""

    tenant: str
    app: str = ""
    service: str = ""
    labels: tuple[tuple[str, str], ...] = ()
    # Only services with an egress rule that names this tenant. Not in `repr`, from which names of kernel sets are made.
    agrees_with: str = field(default="", repr=False)

    def __str__(self) -> str:
        parts = [f"{name} {value}" for name, value in (("app", self.app), ("service", self.service)) if value]
        parts += [f"label {name}={value}" for name, value in self.labels]
        return ", ".join(parts) if parts else f"everything of tenant {self.tenant}"


@dataclass(frozen=True, slots=True)
class Peer:
    """Services, addresses outside of the cluster, or services of another region; the others are None or empty."""

    services: Selector | None = None
    cidr: str = ""
    excepted: tuple[str, ...] = ()  # CIDRs within it
    remote: Selector | None = None  # only net/regions.py finds anything by it
    region: str = ""  # of `remote`

    def __str__(self) -> str:
        if self.services is not None:
            return str(self.services)
        if self.remote is not None:
            return f"{self.remote} in region {self.region}"
        return self.cidr + (f" except {', '.join(self.excepted)}" if self.excepted else "")


@dataclass(frozen=True, slots=True)
class PolicyPort:
    """Of a task, behind balancing; `first` 0: all of the protocol."""

    protocol: str
    first: int = 0
    last: int = 0

    def covers(self, protocol: str, port: int) -> bool:
        return protocol == self.protocol and (not self.first or self.first <= port <= self.last)

    def __str__(self) -> str:
        if not self.first:
            return self.protocol
        return f"{self.protocol}/{self.first}" + (f"-{self.last}" if self.last != self.first else "")


@dataclass(frozen=True, slots=True)
class PolicyRule:
    peers: tuple[Peer, ...] = ()  # none: whoever could come, or whatever could be reached, without a policy
    ports: tuple[PolicyPort, ...] = ()  # none: all, of any protocol


@dataclass(frozen=True, slots=True)
class Policy:
    """Rules of a direction None: the policy says nothing of it; (): nothing is allowed."""

    policy_id: str
    name: str
    selects: Selector
    ingress: tuple[PolicyRule, ...] | None = None
    egress: tuple[PolicyRule, ...] | None = None
    dry_run: bool = False

    def rules(self, direction: str) -> tuple[PolicyRule, ...] | None:
        return self.ingress if direction == INGRESS else self.egress


INGRESS, EGRESS = "ingress", "egress"
