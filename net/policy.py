"""Defines network policies as values. The daemon builds them, and the firewall is planned from them. Pure.

As in Kubernetes, once a policy with rules for a direction selects a service, only traffic that some such rule allows
passes in that direction. `dry_run` policies only count packets, and neither allow nor deny.
"""

from __future__ import annotations

from dataclasses import dataclass, field

PROTOCOLS = {"tcp": 6, "udp": 17, "sctp": 132}
ANY_REGION = "*"


@dataclass(frozen=True, slots=True)
class Selector:
    """Selects the services that match all non-empty fields. The tenant is never empty."""

    tenant: str
    app: str = ""
    service: str = ""
    labels: tuple[tuple[str, str], ...] = ()
    # If set, the selector matches only services with an egress rule that names this tenant. The field is left out of
    # `repr`, from which the names of kernel sets are derived.
    agrees_with: str = field(default="", repr=False)

    def __str__(self) -> str:
        parts = [f"{name} {value}" for name, value in (("app", self.app), ("service", self.service)) if value]
        parts += [f"label {name}={value}" for name, value in self.labels]
        return ", ".join(parts) if parts else f"everything of tenant {self.tenant}"


@dataclass(frozen=True, slots=True)
class Peer:
    """Names exactly one of: local services, addresses outside the cluster, or services of another region."""

    services: Selector | None = None
    cidr: str = ""
    excepted: tuple[str, ...] = ()  # CIDRs excluded from `cidr`
    remote: Selector | None = None  # matched only by net/regions.py
    region: str = ""  # the region of `remote`

    def __str__(self) -> str:
        if self.services is not None:
            return str(self.services)
        if self.remote is not None:
            return f"{self.remote} in region {self.region}"
        return self.cidr + (f" except {', '.join(self.excepted)}" if self.excepted else "")


@dataclass(frozen=True, slots=True)
class PolicyPort:
    """Describes a range of a task's ports, after load balancing. `first` 0 means all ports of the protocol."""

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
    peers: tuple[Peer, ...] = ()  # empty: any peer that is allowed without a policy
    ports: tuple[PolicyPort, ...] = ()  # empty: all ports of all protocols


@dataclass(frozen=True, slots=True)
class Policy:
    """Holds a policy. For each direction, None leaves it unaffected and () allows nothing."""

    policy_id: str
    name: str
    selects: Selector
    ingress: tuple[PolicyRule, ...] | None = None
    egress: tuple[PolicyRule, ...] | None = None
    dry_run: bool = False

    def rules(self, direction: str) -> tuple[PolicyRule, ...] | None:
        return self.ingress if direction == INGRESS else self.egress


INGRESS = "ingress"
EGRESS = "egress"
