"""Decides who may call an exported service across regions, which are linked clusters. Pure.

The exporting region decides: `allowed_callers` returns the callers that it accepts and announces to other regions.
The caller's region also checks the caller's egress policies, which only it knows (`may_call`). A service of another
region matches only those peers of a rule that have a `region`, never peers that select local services.

An `Import` is a service of another region, and a `Frontend` a local one.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from net.firewall.policy import Policies, matches
from net.model import Frontend, Import, NetworkInfo
from net.policy import ANY_REGION, EGRESS, INGRESS, PolicyRule, Selector

Networks = Mapping[str, NetworkInfo]


def allowed_callers(policies: Policies, networks: Networks, target: Frontend, region: str, port: int) -> list[Selector]:
    """Returns the services of a region that may call a port. Without policies, those of the same app may."""
    export = target.export
    if export is None or port not in export.ports or (export.regions and region not in export.regions):
        return []
    is_open = port != export.restricted_port and any(
        not networks[network_id].closed for network_id in target.networks if network_id in networks
    )
    own_app = {Selector(target.tenant, target.app)} if is_open else set()
    rules = _enforced_rules(policies, target, INGRESS, port)
    if rules is None:
        return list(own_app)
    selectors = {selector for rule in rules for selector in _remote_selectors(rule, region)}
    return sorted(selectors | (own_app if any(not rule.peers for rule in rules) else set()), key=repr)


def may_call(policies: Policies, networks: Networks, source: Frontend, target: Import, port: int) -> bool:
    """Returns whether a local service may call a port of an import."""
    callers = next((imported_port.callers for imported_port in target.ports if imported_port.number == port), ())
    if not any(matches(selector, source) for selector in callers):
        return False
    if all(networks[network_id].internal for network_id in source.networks if network_id in networks):
        return False
    rules = _enforced_rules(policies, source, EGRESS, port)
    if rules is not None and any(not rule.peers for rule in rules):
        rules = None
    if rules is not None and not any(
        matches(selector, target) for rule in rules for selector in _remote_selectors(rule, target.region)
    ):
        return False
    isolated = source.tenant != target.tenant and (target.isolated or policies.separates(source.tenant, target.tenant))
    return not isolated or any(
        selector.tenant == target.tenant for selector in _egress_selectors(policies, source, target.region)
    )


def asks_for(policies: Policies, source: Frontend, target: Import) -> bool:
    """Returns whether the import belongs to the service's own app, or to an app that its egress rules name."""
    same_app = (source.tenant, source.app) == (target.tenant, target.app)
    return same_app or any(
        selector.app and matches(selector, target) for selector in _egress_selectors(policies, source, target.region)
    )


def _egress_selectors(policies: Policies, source: Frontend, region: str) -> Iterator[Selector]:
    return (
        selector
        for rule in _enforced_rules(policies, source, EGRESS) or ()
        for selector in _remote_selectors(rule, region)
    )


def _enforced_rules(policies: Policies, service: Frontend, direction: str, port: int = 0) -> list[PolicyRule] | None:
    """Returns the rules for a TCP port, or all rules for port 0. Returns None if no policy limits the direction."""
    applicable = policies.applicable(service, direction)
    if applicable is None or applicable.dry_run:
        return None
    rules = (rule for policy in applicable.policies for rule in policy.rules(direction) or ())
    return [
        rule for rule in rules if not port or not rule.ports or any(ports.covers("tcp", port) for ports in rule.ports)
    ]


def _remote_selectors(rule: PolicyRule, region: str) -> Iterator[Selector]:
    return (peer.remote for peer in rule.peers if peer.remote is not None and peer.region in (region, ANY_REGION))
