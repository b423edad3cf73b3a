"""Finds problems with the cluster's addresses. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from daemon.monitoring.doctor.findings.builders import error, warning
from daemon.state.cluster_addresses import is_private
from daemon.state.routes import serves_ingress
from proto import objects_pb2 as objects
from proto.cluster_address_pb2 import ClusterAddress
from proto.doctor_pb2 import Finding
from raft.store import Store

CHECK = "cluster addresses"


def address_failures(address: ClusterAddress) -> Iterator[Finding]:
    """Yields the errors of one address, which also become alerts."""
    status, subject = address.status, address.ip or address.dns_name
    if status.hook_problem:
        yield error(
            CHECK,
            f"the hook of {subject} fails: {status.hook_problem}",
            f"it is tried again; to change its settings, run `fairway net address rm {address.meta.name}` and create "
            "it again. A program must be on every voter",
        )
    if address.HasField("status") and not (status.hosts or status.held):
        yield error(
            CHECK,
            f"no host of this cluster can serve {subject}",
            "one must be up, not drained, and match the constraints; for a name it must also serve routes, and have "
            "an address of that family which is reachable from outside",
        )
    if status.note_problem:
        yield error(
            CHECK,
            f"{subject} cannot follow regions that do not answer: {status.note_problem}",
            "the hook must be able to write and read TXT records below the name",
        )


def address_findings(store: Store) -> Iterator[Finding]:
    for address in store.table(ClusterAddress):
        for finding in (*address_failures(address), *_warnings(store, address)):
            finding.where = "cluster"
            yield finding


def _warnings(store: Store, address: ClusterAddress) -> Iterator[Finding]:
    status, subject = address.status, address.ip or address.dns_name
    hosts = list(filter(None, (store.get(objects.Node, each) for each in status.host_ids)))
    for what, serves in (("the API", any(each.voter for each in hosts)), ("routes", any(map(serves_ingress, hosts)))):
        if hosts and not serves:
            advice = "that needs a healthy voter without the label ingress=false, which matches the constraints"
            yield warning(CHECK, f"{subject} does not serve {what}", advice)
    if len({is_private(each) for each in status.published if address.dns_name and ":" not in each}) > 1:
        yield warning(
            CHECK,
            f"{subject} has both private and public addresses",
            "leave hosts out with --constraint, or give them the label ingress-address=IP",
        )
    for name in status.dark_regions:
        yield warning(CHECK, f"region {name} is dark, and is left out of {subject}", "it returns by itself")
    for name in status.passive_regions:
        yield warning(
            CHECK,
            f"region {name} does not keep {subject}, so nobody would take this region out of it",
            f"run `fairway net address create {address.meta.name} --dns '{subject}' --all-regions ...` there too",
        )
