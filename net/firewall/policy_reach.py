"""Computes which services policies let a service reach, and so resolve, outside its networks. Pure.

This equals the verdict of `policy.PolicyEvaluator` over all protocols and ports; a test compares the two. Results are
cached per service, since computing one scans all policies.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from net.desired_changes import Change, DesiredIndex
from net.firewall.policy import ApplicablePolicies, Policies, matches
from net.model import DesiredNetwork, Frontend
from net.policy import EGRESS, Peer, Policy, PolicyPort, Selector
from proto.process.fault_boundary import NO_BOUNDARY, FaultBoundary

_Ports = tuple[PolicyPort, ...]  # empty: all, of any protocol


class PolicyReach:
    """Tracks which services can reach each other as the desired network changes."""

    def __init__(self, boundary: FaultBoundary = NO_BOUNDARY) -> None:
        self._boundary = boundary
        self._policies = Policies(())
        self._opening: tuple[Policy, ...] = ()  # standalone policies that may admit other services
        self._own_opening: dict[str, Policy] = {}  # such policies that belong to a service, by its id
        self._services: dict[str, Frontend] = {}
        self._by_app: dict[str, dict[str, dict[str, Frontend]]] = defaultdict(lambda: defaultdict(dict))  # by tenant
        self._found: dict[str, frozenset[str]] = {}  # service id -> ids of those it reaches
        self._unasked: dict[str, frozenset[str]] = {}

    def advance(self, desired: DesiredNetwork, index: DesiredIndex, change: Change) -> None:
        """Applies `change`. `index` must already be updated to `desired`."""
        if change.policies:
            self._policies = Policies(desired.policies, desired.isolated_tenants)
            self._opening = tuple(
                policy for policy in desired.policies if self._boundary.run(policy.policy_id, _opens, policy)
            )
            self._found = {}
            self._unasked = {}
        for service_id in change.services:
            before = self._services.get(service_id)
            after = index.frontends.get(service_id)
            same = before is after or (before and after and as_policies_see(before) == as_policies_see(after))
            if same and service_id not in self._boundary.faults:
                continue
            self._found = {}
            self._unasked = {}
            if before is not None:
                self._forget(before)
            if after is not None:
                self._by_app[after.tenant][after.app][service_id] = self._services[service_id] = after
                if after.policy is not None and self._boundary.run(service_id, _opens, after.policy):
                    self._own_opening[service_id] = after.policy
        if self._boundary.faults:
            own = (key for key, service in self._services.items() if service.policy is not None)
            self._boundary.keep_only({*own, *(policy.policy_id for policy in desired.policies)})

    @property
    def policies(self) -> Policies:
        return self._policies

    def _forget(self, service: Frontend) -> None:
        del self._services[service.service_id]
        self._own_opening.pop(service.service_id, None)
        apps = self._by_app[service.tenant]
        del apps[service.app][service.service_id]
        if not apps[service.app]:
            del apps[service.app]
        if not apps:
            del self._by_app[service.tenant]

    def of(self, service_id: str) -> frozenset[str]:
        """Returns the ids of the services that admit this one by name on some port, even without a shared network."""
        if not self._opening and not self._own_opening:
            return frozenset()
        found = self._found.get(service_id)
        if found is None:
            source = self._services.get(service_id)
            found = frozenset(self._reachable_services(source)) if source is not None else frozenset()
            self._found[service_id] = found
        return found

    def unasked(self, service_id: str) -> frozenset[str]:
        """Returns the services from `of` whose app is not named by any egress rule of this service."""
        reached = self.of(service_id)
        if not reached:
            return reached
        found = self._unasked.get(service_id)
        if found is None:
            egress = self._policies.deciding(self._services[service_id], EGRESS)
            rules = [rule for policy in (egress.policies if egress else ()) for rule in policy.egress or ()]
            peers = [peer for rule in rules for peer in rule.peers if peer.services is not None and peer.services.app]
            found = frozenset(
                target_id for target_id in reached if not _selects_service(peers, self._services[target_id])
            )
            self._unasked[service_id] = found
        return found

    def _reachable_services(self, source: Frontend) -> Iterator[str]:
        egress = self._policies.deciding(source, EGRESS)
        for policy in self._opening:
            if rules := self._ports_in(policy, source):
                for target in self._selected_services(policy.selects):
                    if _meet(rules, _ports_out(egress, target)):
                        yield target.service_id
        for service_id, policy in self._own_opening.items():
            if _meet(self._ports_in(policy, source), _ports_out(egress, self._services[service_id])):
                yield service_id

    def _ports_in(self, policy: Policy, source: Frontend) -> list[_Ports]:
        """Returns the ports of each ingress rule that names the source. Rules without peers need a shared network."""
        policies = self._policies
        tenant = policy.selects.tenant
        ports = [rule.ports for rule in policy.ingress or () if _selects_service(rule.peers, source)]
        return (
            [] if ports and policies.separates(source.tenant, tenant) and not policies.agrees(source, tenant) else ports
        )

    def _selected_services(self, selector: Selector) -> Iterator[Frontend]:
        apps = self._by_app.get(selector.tenant, {})
        selected_apps = [apps.get(selector.app, {})] if selector.app else list(apps.values())
        for services in selected_apps:
            yield from (service for service in services.values() if matches(selector, service))


def _opens(policy: Policy) -> bool:
    """Returns whether the policy can admit services outside shared networks. A dry-run policy cannot."""
    rules = () if policy.dry_run else policy.ingress or ()
    return any(peer.services is not None for rule in rules for peer in rule.peers)


def _ports_out(egress: ApplicablePolicies | None, target: Frontend) -> Iterator[_Ports]:
    """Yields the ports on which the source's egress policies allow traffic to the target."""
    if egress is None or egress.counting:
        yield ()
        return
    for policy in egress.policies:
        for rule in policy.egress or ():
            if not rule.peers or _selects_service(rule.peers, target):
                yield rule.ports


def _selects_service(peers: Iterable[Peer], service: Frontend) -> bool:
    return any(peer.services is not None and matches(peer.services, service) for peer in peers)


def _meet(ways_in: list[_Ports], ways_out: Iterable[_Ports]) -> bool:
    """Returns whether some port is allowed by both an ingress rule and an egress rule."""
    return any(
        not inside or not outside or any(_overlap(one, other) for one in inside for other in outside)
        for outside in ways_out
        for inside in ways_in
    )


def _overlap(one: PolicyPort, other: PolicyPort) -> bool:
    if one.protocol != other.protocol:
        return False
    return not one.first or not other.first or (one.first <= other.last and other.first <= one.last)


def as_policies_see(service: Frontend) -> tuple[object, ...]:
    return (service.tenant, service.app, service.service, service.labels, service.policy)
