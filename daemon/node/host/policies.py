"""Converts network policies to the plain dataclasses that the network planners read. Does no I/O.

A "standalone" policy is a stored object of its own. The other kind is part of a service's definition.
"""

from __future__ import annotations

from net.policy import Peer, Policy, PolicyPort, PolicyRule, Selector
from proto import objects_pb2 as objects


def policy_value(policy: objects.Policy) -> Policy:
    """Converts a standalone policy."""
    tenant = policy.meta.tenant
    return Policy(
        policy_id=policy.meta.id,
        name=policy.meta.name,
        selects=_selector(policy.selects, tenant, ""),
        ingress=_rules(policy.ingress, tenant, "") if policy.HasField("ingress") else None,
        egress=_rules(policy.egress, tenant, "") if policy.HasField("egress") else None,
        dry_run=policy.dry_run,
    )


def policy_of_service(policy: objects.ServicePolicy, service_id: str, tenant: str, app: str, service: str) -> Policy:
    """Converts a policy from an app's file. Peers that name no app belong to the same app."""
    return Policy(
        policy_id=service_id,
        name=f"{app}/{service}",
        selects=Selector(tenant, app, service),
        ingress=_rules(policy.ingress, tenant, app) if policy.HasField("ingress") else None,
        egress=_rules(policy.egress, tenant, app) if policy.HasField("egress") else None,
        dry_run=policy.dry_run,
    )


def as_standalone(service: objects.Service) -> objects.Policy:
    """Returns a service's policy as a standalone policy. `service` must have one."""
    service_policy = service.spec.policy
    policy = objects.Policy(
        meta=objects.Meta(
            id=service.meta.id,
            name=f"{service.app}/{service.meta.name}",
            tenant=service.meta.tenant,
            version=service.meta.version,
            created_unix_ms=service.meta.created_unix_ms,
            updated_unix_ms=service.meta.updated_unix_ms,
        ),
        selects=objects.PolicySelector(app=service.app, service=service.meta.name),
        dry_run=service_policy.dry_run,
    )
    if service_policy.HasField("ingress"):
        policy.ingress.CopyFrom(service_policy.ingress)
    if service_policy.HasField("egress"):
        policy.egress.CopyFrom(service_policy.egress)
    for rules in (policy.ingress, policy.egress):
        for rule in rules.rules:
            for peer in rule.peers:
                selector = peer.remote if peer.HasField("remote") else peer.services
                if not peer.cidr and not selector.tenant and not selector.app:
                    selector.app = service.app
    return policy


def _rules(rules: objects.PolicyRules, tenant: str, app: str) -> tuple[PolicyRule, ...]:
    return tuple(
        PolicyRule(
            tuple(_peer(peer, tenant, app) for peer in rule.peers),
            tuple(PolicyPort(port.protocol, port.first, port.last or port.first) for port in rule.ports),
        )
        for rule in rules.rules
    )


def _peer(peer: objects.PolicyPeer, tenant: str, app: str) -> Peer:
    if peer.HasField("services"):
        return Peer(_selector(peer.services, tenant, app))
    if peer.HasField("remote"):
        return Peer(remote=_selector(peer.remote, tenant, app), region=peer.region)
    return Peer(cidr=peer.cidr, excepted=tuple(getattr(peer, "except")))


def _selector(selector: objects.PolicySelector, tenant: str, app: str) -> Selector:
    """Converts a selector. `tenant` and `app` are the defaults if it names neither."""
    return Selector(
        selector.tenant or tenant,
        selector.app or ("" if selector.tenant else app),
        selector.service,
        tuple(sorted(selector.labels.items())),
    )
