"""Plans operators' changes to network policies. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from daemon.node.errors import Kind, Refused
from daemon.node.host.network_values import frontend_value
from daemon.node.host.policies import policy_value
from daemon.state.draft import Draft
from daemon.state.endpoints import frontend_of
from daemon.state.level import require_level
from daemon.state.lookup import find_policy
from daemon.state.tenants import isolated_tenants
from daemon.workloads.commands.network_checks import check_policies
from net.firewall.policy import matches
from net.firewall.policy_chains import selectors
from net.policy import EGRESS, INGRESS
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.rules.levels import SITES_LEVEL
from raft.store import Store
from raft.view import unfiltered
from spec.app import DEFAULT_TENANT
from spec.exports import names_regions
from spec.policies import check_policy
from spec.problems import Diagnostics, KeyPath

POLICIES_MAX = 2000  # of the cluster
TENANT_POLICIES_MAX = 200  # of an isolated tenant
Change = control.PolicyChange


def plan_apply_policies(draft: Draft, request: control.ApplyPoliciesRequest) -> control.ApplyPoliciesReply:
    """Creates or replaces all policies of the request. Raises Refused."""
    store = draft.store
    reply = control.ApplyPoliciesReply()
    if not request.policies:
        raise Refused("there is no policy to apply")
    seen: set[tuple[str, str]] = set()
    tenants = {tenant.meta.name for tenant in unfiltered(store).table(objects.Tenant)}
    table = store.table(objects.Policy)
    changed: dict[int, objects.Policy] = {}
    for index, asked in enumerate(request.policies):
        wanted = _operator_fields(asked)
        key = (wanted.meta.tenant, wanted.meta.name)
        findings = Diagnostics()
        check_policy(wanted, KeyPath(findings))
        for problem in findings.problems:
            raise Refused(f"policy {wanted.meta.name}: {problem}")
        if key in seen:
            raise Refused(f"policy {wanted.meta.name} is defined twice")
        seen.add(key)
        if names_regions(wanted):
            require_level(store, SITES_LEVEL, "policies for other regions")
        if wanted.meta.tenant not in tenants:
            tenants.add(wanted.meta.tenant)
            draft.create(objects.Tenant(meta=objects.Meta(id=draft.new_id(), name=wanted.meta.tenant, format=1)))
        before = table.unique("name", key)
        change = reply.changes.add(name=wanted.meta.name, tenant=wanted.meta.tenant, action=Change.UNCHANGED)
        if before is None:
            wanted.meta.id = draft.new_id()
            wanted.meta.format = 1
            draft.create(wanted)
            change.action = Change.CREATE
        else:
            labels = dict(wanted.meta.labels)
            wanted.meta.CopyFrom(before.meta)
            wanted.meta.labels.clear()
            wanted.meta.labels.update(labels)
            if wanted != before:
                draft.update(wanted)
                change.action = Change.UPDATE
        if change.action != Change.UNCHANGED:
            changed[index] = wanted
        reply.warnings.extend(_warnings(store, wanted))
    _check_count(store, [change.tenant for change in reply.changes if change.action == Change.CREATE])
    check_policies(changed)
    return reply


def _check_count(store: Store, created: list[str]) -> None:
    """Raises Refused if there would be too many policies. `created` holds the tenant of each new one."""
    counts = Counter([*created, *(policy.meta.tenant for policy in unfiltered(store).table(objects.Policy))])
    if counts.total() > POLICIES_MAX:
        raise Refused(f"the cluster would have more than {POLICIES_MAX} policies", Kind.EXHAUSTED)
    for tenant in isolated_tenants(store).intersection(created):
        if counts[tenant] > TENANT_POLICIES_MAX:
            raise Refused(f"tenant {tenant} would have more than {TENANT_POLICIES_MAX} policies", Kind.EXHAUSTED)


def plan_remove_policy(draft: Draft, text: str) -> objects.Policy:
    """Deletes a policy and returns it. Raises Refused if there is no such policy."""
    policy = find_policy(draft.store, text)
    draft.delete(policy)
    return policy


def _operator_fields(asked: objects.Policy) -> objects.Policy:
    """Returns a copy with only the fields that an operator may set."""
    meta = objects.Meta(name=asked.meta.name, tenant=asked.meta.tenant or DEFAULT_TENANT, labels=asked.meta.labels)
    found = objects.Policy(meta=meta, selects=asked.selects, dry_run=asked.dry_run)
    for direction in (INGRESS, EGRESS):
        if asked.HasField(direction):  # type: ignore[arg-type]
            getattr(found, direction).CopyFrom(getattr(asked, direction))
    return found


def _warnings(store: Store, policy: objects.Policy) -> Iterator[str]:
    found = [frontend_of(store, service) for service in store.table(objects.Service)]
    services = [frontend_value(service) for service in found if service is not None]
    value = policy_value(policy)
    if not any(matches(value.selects, service) for service in services):
        yield f"policy {policy.meta.name} selects no service that is there now"
    for selector in dict.fromkeys(selectors(value)):
        seen = store is unfiltered(store) or store.table(objects.Tenant).unique("name", selector.tenant) is not None
        if not seen:
            yield f"policy {policy.meta.name}: tenant {selector.tenant} needs a matching rule of its own"
        elif not any(matches(selector, service) for service in services):
            yield f"policy {policy.meta.name}: nothing that is there now is {selector}"
