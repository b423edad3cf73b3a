"""Exports the host metrics whose values other components hold, reading them at each scrape."""

from __future__ import annotations

import dataclasses
import os
from collections import Counter
from collections.abc import Iterable, Iterator

from daemon.monitoring.doctor.host_context import HostContext
from daemon.node.host.description import fairway_version
from daemon.node.host.system import Usage
from daemon.node.identity.certificates import validity_unix_ms
from daemon.node.metrics import Family, Sample
from net.differences import KINDS
from net.errors import NetworkError
from proto import objects_pb2 as objects
from proto.process import clock
from raft.member import Member
from spec.formatting import in_tenant

RAFT_ROLES = ("leader", "follower", "candidate", "learner", "stopped")
_NETWORK_HELP = {
    "apply": "Passes that brought the kernel's network in line with the cluster.",
    "apply_failure": "Failed passes over the kernel's network.",
    "check": "Comparisons of the kernel's network with the desired one.",
    "check_failure": "Failed comparisons of the kernel's network.",
    "connections_forgotten": "Requests to the kernel to forget the connections to a removed task.",
    "silent_host": "Times that this host stopped balancing to another host that did not answer its pings.",
    "dns_query": "DNS queries of tasks.",
    "dns_forwarded": "DNS queries that were passed on to an upstream server.",
    "dns_refused": "DNS queries that were refused because too many were open.",
    "dns_failure": "DNS queries that failed.",
    "dns_stale": "Expired DNS answers that were served because no upstream server answered.",
}


class HostMetrics:
    """Collects this host's metrics for a `Registry`."""

    def __init__(self, context: HostContext) -> None:
        self._context = context
        self._started_s = clock.monotonic_s()

    def __call__(self) -> Iterator[Family]:
        membership = self._context.identity.membership
        labels = {"version": fairway_version(), "node": membership.node_name, "cluster": membership.cluster_name}
        yield Family("fairway_info", "gauge", "Always 1; the labels say who this is.", [Sample(labels, 1)])
        usage = self._context.system.usage(disks=False)
        yield from self._process(usage)
        yield from self._host(usage)
        yield from self._network()
        yield from self._policies()
        yield from self._tasks()
        yield from self._logs()
        if self._context.member is not None:
            yield from _raft(self._context.member)

    def _process(self, usage: Usage) -> Iterator[Family]:
        times = os.times()
        yield _gauge("fairway_uptime_seconds", "Since the daemon took part.", clock.monotonic_s() - self._started_s)
        yield _counter("fairway_process_cpu_seconds_total", "CPU time of fairwayd.", times.user + times.system)
        yield _gauge("fairway_process_memory_bytes", "Resident memory of fairwayd.", usage.own_memory_bytes)
        yield _gauge("fairway_process_descriptors", "Open file descriptors of fairwayd.", usage.own_descriptors)
        yield _gauge(
            "fairway_process_descriptors_max",
            "Limit of file descriptors of fairwayd; 0: none.",
            usage.own_descriptors_max,
        )

    def _host(self, usage: Usage) -> Iterator[Family]:
        available = usage.memory_available_bytes
        memory = usage.memory_bytes
        yield _gauge("fairway_memory_available_bytes", "Memory that can be had without swapping.", available)
        yield _gauge("fairway_memory_bytes", "Memory of the host.", memory)
        yield _gauge("fairway_conntrack_entries", "Entries of the kernel's connection table.", usage.connections)
        yield _gauge("fairway_conntrack_entries_max", "Size of the kernel's connection table.", usage.connections_max)
        yield _gauge("fairway_containerd_up", "1 where containerd answers.", not self._context.runtime.error)
        yield _gauge(
            "fairway_leader_connected", "1 while the session with a leader is there.", self._context.connected()
        )
        left_s = validity_unix_ms(self._context.identity.certificate)[1] / 1000 - clock.unix_s()
        yield _gauge("fairway_certificate_left_seconds", "Until this host's certificate expires.", left_s)
        left_s = validity_unix_ms(self._context.identity.ca_certificate)[1] / 1000 - clock.unix_s()
        yield _gauge("fairway_ca_certificate_left_seconds", "Until the cluster's CA expires.", left_s)

    def _network(self) -> Iterator[Family]:
        counters = self._context.network.counters
        for field in dataclasses.fields(counters):
            value = getattr(counters, field.name)
            if isinstance(value, int) and field.name.endswith("_count") and field.name != "drift_count":
                name = field.name.removesuffix("_count")
                prefix = "" if name.startswith("dns_") else "network_"
                yield _counter(f"fairway_{prefix}{name}_total", _NETWORK_HELP[name], value)
        by_kind = {**dict.fromkeys(KINDS, 0), **counters.drift_by_kind}
        yield Family(
            "fairway_network_drift_total",
            "counter",
            "Differences between kernel and desired network that were found and repaired.",
            [Sample({"kind": kind}, count) for kind, count in sorted(by_kind.items())],
        )

    def _policies(self) -> Iterator[Family]:
        view = self._context.view
        names = {
            item.policy.meta.id: in_tenant(item.policy.meta.name, item.policy.meta.tenant)
            for _, item in view.items_of("policy")
        }
        for _, item in view.items_of("frontend"):
            names[item.frontend.service_id] = in_tenant(
                f"{item.frontend.app}/{item.frontend.service}", item.frontend.tenant
            )
        try:
            denied = self._context.network.denied_packets()
        except (NetworkError, OSError):
            denied = {}
        yield Family(
            "fairway_policy_denied_packets_total",
            "counter",
            "First packets of connections that a policy denied on this host, or would have where it only counts.",
            [Sample({"policy": names.get(policy_id, policy_id)}, count) for policy_id, count in sorted(denied.items())],
        )

    def _tasks(self) -> Iterator[Family]:
        tasks: Iterable[objects.Task] = self._context.view.tasks
        states = Counter(objects.TaskState.Name(task.status.state)[11:].lower() for task in tasks)
        yield Family(
            "fairway_tasks",
            "gauge",
            "Tasks of this host by state.",
            [Sample({"state": state}, count) for state, count in sorted(states.items())],
        )

    def _logs(self) -> Iterator[Family]:
        logs = self._context.runtime.logs
        shipments = logs.shipments if logs is not None else ()
        yield _counter(
            "fairway_log_lines_left_out_total",
            "Lines of tasks that wrote more a second than their service's logging allows.",
            logs.left_out_lines if logs is not None else 0,
        )
        for name, help, value in (
            ("receivers", "Logs of tasks that are sent to a receiver.", len(shipments)),
            (
                "receivers_failing",
                "Logs whose receiver takes nothing.",
                sum(bool(shipment.error) for shipment in shipments),
            ),
        ):
            yield _gauge(f"fairway_log_{name}", help, value)


def _raft(member: Member) -> Iterator[Family]:
    status = member.status()
    yield Family(
        "fairway_raft_role",
        "gauge",
        "1 for this host's part in consensus.",
        [Sample({"role": role}, role == status.role) for role in RAFT_ROLES],
    )
    yield _gauge("fairway_raft_term", "The newest term that this host knows.", status.term)
    yield _gauge("fairway_raft_commit_index", "Log index up to which entries are committed.", status.commit_index)
    yield _gauge("fairway_raft_applied_revision", "Revision of the state here.", status.applied_revision)
    yield _gauge("fairway_raft_quorum", "1 while this host hears a majority.", status.quorum)
    yield _gauge("fairway_raft_voters", "Hosts with a vote.", len(status.voters))
    lags = [Sample({"peer": peer.node_id}, peer.lag_entries) for peer in status.peers if peer.lag_entries >= 0]
    yield Family("fairway_raft_peer_lag_entries", "gauge", "Entries that a peer has not confirmed yet.", lags)


def _gauge(name: str, help: str, value: float) -> Family:
    return Family(name, "gauge", help, [Sample({}, value)])


def _counter(name: str, help: str, value: float) -> Family:
    return Family(name, "counter", help, [Sample({}, value)])
