"""Finds the services outside its own networks that policies allow a service to reach and resolve in DNS. Pure.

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
        self._boundary = boundary  # catches and records the error of a single policy
        self._policies = Policies(())
        self._admitting_policies: tuple[Policy, ...] = ()  # standalone policies that may admit other services
        self._admitting_by_service: dict[str, Policy] = {}  # such policies that belong to a service, by its id
        self._services: dict[str, Frontend] = {}
        # Tenant -> app -> service id -> service.
        self._by_app: dict[str, dict[str, dict[str, Frontend]]] = defaultdict(lambda: defaultdict(dict))
        self._reachable: dict[str, frozenset[str]] = {}  # service id -> ids of the services that it can reach
        self._unrequested: dict[str, frozenset[str]] = {}

    def advance(self, desired: DesiredNetwork, index: DesiredIndex, change: Change) -> None:
        """Applies `change`. `index` must already be updated to `desired`."""
        if change.policies:
            self._policies = Policies(desired.policies, desired.isolated_tenants)
            self._admitting_policies = tuple(
                policy for policy in desired.policies if self._boundary.run(policy.policy_id, _can_admit, policy)
            )
            self._reachable = {}
            self._unrequested = {}
        for service_id in change.services:
            before = self._services.get(service_id)
            after = index.frontends.get(service_id)
            unchanged = before is after or (
                before and after and policy_relevant_fields(before) == policy_relevant_fields(after)
            )
            if unchanged and service_id not in self._boundary.faults:
                continue
            self._reachable = {}
            self._unrequested = {}
            if before is not None:
                self._forget(before)
            if after is not None:
                self._by_app[after.tenant][after.app][service_id] = self._services[service_id] = after
                if after.policy is not None and self._boundary.run(service_id, _can_admit, after.policy):
                    self._admitting_by_service[service_id] = after.policy
        if self._boundary.faults:
            with_own_policy = (key for key, service in self._services.items() if service.policy is not None)
            self._boundary.keep_only({*with_own_policy, *(policy.policy_id for policy in desired.policies)})

    @property
    def policies(self) -> Policies:
        return self._policies

    def _forget(self, service: Frontend) -> None:
        del self._services[service.service_id]
        self._admitting_by_service.pop(service.service_id, None)
        apps = self._by_app[service.tenant]
        del apps[service.app][service.service_id]
        if not apps[service.app]:
            del apps[service.app]
        if not apps:
            del self._by_app[service.tenant]

    def of(self, service_id: str) -> frozenset[str]:
        """Returns the ids of the services that admit this one by name on some port, even without a shared network."""
        if not self._admitting_policies and not self._admitting_by_service:
            return frozenset()
        service_ids = self._reachable.get(service_id)
        if service_ids is None:
            source = self._services.get(service_id)
            service_ids = frozenset(self._reachable_services(source)) if source is not None else frozenset()
            self._reachable[service_id] = service_ids
        return service_ids

    def unrequested(self, service_id: str) -> frozenset[str]:
        """Returns the ids of the reachable services whose app is not named by any egress rule of this service."""
        reachable_ids = self.of(service_id)
        if not reachable_ids:
            return reachable_ids
        service_ids = self._unrequested.get(service_id)
        if service_ids is None:
            egress = self._policies.applicable(self._services[service_id], EGRESS)
            rules = [rule for policy in (egress.policies if egress else ()) for rule in policy.egress or ()]
            peers = [peer for rule in rules for peer in rule.peers if peer.services is not None and peer.services.app]
            service_ids = frozenset(
                target_id for target_id in reachable_ids if not _selects_service(peers, self._services[target_id])
            )
            self._unrequested[service_id] = service_ids
        return service_ids

    def _reachable_services(self, source: Frontend) -> Iterator[str]:
        egress = self._policies.applicable(source, EGRESS)
        for policy in self._admitting_policies:
            if rules := self._ingress_ports(policy, source):
                for target in self._selected_services(policy.selects):
                    if _share_a_port(rules, _egress_ports(egress, target)):
                        yield target.service_id
        for service_id, policy in self._admitting_by_service.items():
            if _share_a_port(self._ingress_ports(policy, source), _egress_ports(egress, self._services[service_id])):
                yield service_id

    def _ingress_ports(self, policy: Policy, source: Frontend) -> list[_Ports]:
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


def _can_admit(policy: Policy) -> bool:
    """Returns whether the policy can admit services outside shared networks. A dry-run policy cannot."""
    rules = () if policy.dry_run else policy.ingress or ()
    return any(peer.services is not None for rule in rules for peer in rule.peers)


def _egress_ports(egress: ApplicablePolicies | None, target: Frontend) -> Iterator[_Ports]:
    """Yields the ports on which the source's egress policies allow traffic to the target."""
    if egress is None or egress.dry_run:
        yield ()
        return
    for policy in egress.policies:
        for rule in policy.egress or ():
            if not rule.peers or _selects_service(rule.peers, target):
                yield rule.ports


def _selects_service(peers: Iterable[Peer], service: Frontend) -> bool:
    return any(peer.services is not None and matches(peer.services, service) for peer in peers)


def _share_a_port(ingress_rules: list[_Ports], egress_rules: Iterable[_Ports]) -> bool:
    """Returns whether some port is allowed by both an ingress rule and an egress rule."""
    return any(
        not ingress_ports
        or not egress_ports
        or any(_overlap(port, other_port) for port in ingress_ports for other_port in egress_ports)
        for egress_ports in egress_rules
        for ingress_ports in ingress_rules
    )


def _overlap(port: PolicyPort, other_port: PolicyPort) -> bool:
    if port.protocol != other_port.protocol:
        return False
    return not port.first or not other_port.first or (port.first <= other_port.last and other_port.first <= port.last)


def policy_relevant_fields(service: Frontend) -> tuple[object, ...]:
    return (service.tenant, service.app, service.service, service.labels, service.policy)
