"""Finds the problems that a host sees in itself, by applying thresholds to facts collected elsewhere. Pure.

Drift is a difference between the kernel's network state and the desired one, which fairwayd has found and repaired.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from daemon.agent.usage.samples import VolumeSample
from daemon.monitoring.health.findings import Check, error, format_list, note, warning
from daemon.monitoring.health.topics.consensus import overload_findings
from daemon.monitoring.health.topics.open_ports import open_port_findings, route_port_findings
from daemon.monitoring.health.topics.other_programs import (
    ADDRESS_POOLS,
    OTHER_PROGRAMS,
    PACKET_FILTERS,
    PORTS,
    SAVED_FIREWALL,
    other_program_findings,
)
from daemon.node.host.facts import Disk
from daemon.node.host.other_programs import OtherPrograms
from net.differences import DEVICE, DNS, Difference
from net.neighbours.port_access import PortAccess
from proto.doctor_pb2 import Finding
from proto.nodes_pb2 import Overload
from spec import alerts as names
from spec.formatting import advice_in, bytes_text, duration_text, in_tenant
from storage.free_space import free_inode_share, free_share

DISK_FREE_FRACTION_WARN = 0.10
DISK_FREE_FRACTION_ERROR = 0.03
INODES_FREE_FRACTION_WARN = 0.10
INODES_FREE_FRACTION_ERROR = 0.03
MEMORY_FREE_FRACTION_WARN = 0.08
MEMORY_FREE_FRACTION_ERROR = 0.03
TABLE_USED_FRACTION_WARN = 0.80
TABLE_USED_FRACTION_ERROR = 0.95
CERTIFICATE_LEFT_MS_WARN = 14 * 86_400_000
CERTIFICATE_LEFT_MS_ERROR = 2 * 86_400_000
RECENT_DRIFT_S = 600.0
LOOP_FAILING_S_MIN = 3.0  # a loop of the leader may fail briefly while leadership changes
DRIFT_KEPT = 50  # the host records only this many of the newest differences

_IS_STORED = "the stored node raises host-unhealthy"
_IS_REPAIRED = "fairwayd repairs it, or else the check of the network fails"
_CONTAINERD = Check("containerd", why_no_problem=_IS_STORED)
_KERNEL_FEATURES = Check("kernel features", why_no_problem=_IS_STORED)
_CERTIFICATE = Check("certificate", names.CERTIFICATE_EXPIRING)
_DISK = Check("disk", names.DISK_FILLING)
_INODES = Check("inodes", names.DISK_FILLING)
_MEMORY = Check("memory", why_no_problem=_IS_STORED)
_FILE_DESCRIPTORS = Check("file descriptors", names.HOST_UNHEALTHY)
_CONNTRACK_TABLE = Check("conntrack table", names.HOST_UNHEALTHY)
_CLOCK = Check("clock", why_no_problem=_IS_STORED)
_FORWARDING = Check("forwarding", why_no_problem=_IS_REPAIRED)
_ADDRESS = Check("address", why_no_problem="it sends ARP requests; an unreachable host raises host-down")
_NETWORK = Check("network", names.HOST_UNHEALTHY)
_DATA_PLANE = Check("data plane", why_no_problem=_IS_REPAIRED)
_PATHS = Check("paths", why_no_problem="the stored node raises path-failing")
_DNS = Check("DNS", names.DNS_FAILING)
_UPSTREAM_DNS = Check("upstream DNS", names.DNS_FAILING)
_PUBLISHED_PORTS = Check("published ports", why_no_problem="the stored node raises port-failing for the service")
_CONSENSUS = Check("consensus", names.HOST_UNHEALTHY)
_LEADER = Check("leader", names.HOST_UNHEALTHY)
_LOOPS = Check("loops", names.HOST_UNHEALTHY)
_BACKUP = Check("backup", names.BACKUP_OVERDUE)
_VOLUME_SPACE = Check(_DISK.name, names.VOLUME_FILLING)
_NO_UPSTREAM = Check(_UPSTREAM_DNS.name, why_no_problem="a cluster may be cut off from other networks on purpose")
_REPLACED_FILES = Check(_CONSENSUS.name, why_no_problem="the damage is repaired")

# The checks that `doctor` lists for a host of a cluster, in this order.
CHECKS = (
    _CONTAINERD,
    _KERNEL_FEATURES,
    _CERTIFICATE,
    _DISK,
    _INODES,
    _MEMORY,
    _FILE_DESCRIPTORS,
    _CONNTRACK_TABLE,
    _CLOCK,
    _FORWARDING,
    _ADDRESS,
    _NETWORK,
    _DATA_PLANE,
    _PATHS,
    _DNS,
    _UPSTREAM_DNS,
    PACKET_FILTERS,
    _PUBLISHED_PORTS,
    ADDRESS_POOLS,
    SAVED_FIREWALL,
    OTHER_PROGRAMS,
    _CONSENSUS,
    _LEADER,
)
# The checks that it lists for a machine outside a cluster.
MACHINE_CHECKS = (
    _CONTAINERD,
    _KERNEL_FEATURES,
    _DISK,
    _INODES,
    _MEMORY,
    _FILE_DESCRIPTORS,
    _CONNTRACK_TABLE,
    _CLOCK,
    PACKET_FILTERS,
    PORTS,
    ADDRESS_POOLS,
    SAVED_FIREWALL,
    OTHER_PROGRAMS,
)
# The problems that a host reports about itself. It runs their checks with each sample of its usage.
REPORTED_PROBLEMS = frozenset(check.problem for check in (*CHECKS, _LOOPS, _BACKUP) if check.problem)


@dataclass(frozen=True)
class HostFacts:
    """Holds what was observed on a host.

    A field that could not be observed keeps its default, which produces no finding.
    """

    containerd_error: str = ""
    missing_features: Sequence[str] = ()
    certificate_left_ms: int | None = None
    renewal_problem: str = ""
    disks: Sequence[Disk] = ()
    volumes: Sequence[VolumeSample] = ()
    memory_available_bytes: int = 0
    memory_bytes: int = 0
    own_descriptors: int = 0  # file descriptors of fairwayd
    own_descriptors_max: int = 0
    descriptors: int = 0  # file descriptors of the whole system
    descriptors_max: int = 0
    connections: int = 0
    connections_max: int = 0
    clock_unsynchronised: bool = False
    restic_missing: bool = False
    proxy_error: str = ""
    forwarding: bool = True
    address: str = ""
    address_conflict: str = ""  # MAC of another machine with this host's address
    address_missing: bool = False  # no interface has this host's address
    network_error: str = ""
    drift: Sequence[tuple[float, str]] = ()  # (seconds ago, message), newest last
    name: str = ""
    path_problems: Sequence[tuple[str, str]] = ()  # (name of the other host, message)
    local_dns_ok: bool = True
    upstreams: Sequence[str] = ()
    upstreams_silent: Sequence[str] = ()  # upstream name servers that do not answer
    foreign_firewalls: Sequence[str] = ()
    blocking_firewalls: Sequence[str] = ()  # chains that drop what the cluster sends
    ports_taken: Sequence[str] = ()  # published ports on which another program listens, with that program's name
    published_ports: Sequence[PortAccess] = ()  # except those on loopback
    route_ports: Sequence[PortAccess] = ()  # empty without routes
    obeys_firewall: bool = False
    other_programs: OtherPrograms = field(default_factory=OtherPrograms)
    raft_error: str = ""
    raft_disk_full: bool = False
    raft_advice: str = ""  # what to do if this voter lacks the cluster's state
    quarantined_files: Sequence[str] = ()  # paths of damaged files that were replaced
    cleanup_advice: Mapping[int, str] = field(default_factory=dict)  # by file system device: how to free space
    backup_problem: str = ""
    loops_failing: Sequence[tuple[str, float, str]] = ()  # the leader's loops: (name, seconds failing, last error)
    overload: Overload | None = None  # set only on the leader
    background_loops_failing: Sequence[tuple[str, float, str]] = ()  # the same for this host's own loops
    in_cluster: bool = True


def host_findings(facts: HostFacts) -> list[Finding]:
    """Returns the host's findings without `where`, which the caller fills in."""
    return [
        *_runtime(facts),
        *_resources(facts),
        *(finding for volume in facts.volumes for finding in volume_findings(volume)),
        *_network(facts),
        *other_program_findings(facts.other_programs, facts.blocking_firewalls, in_cluster=facts.in_cluster),
        *open_port_findings(facts.published_ports, facts.obeys_firewall, bool(facts.other_programs.closed_inputs)),
        *route_port_findings(facts.route_ports),
        *(_dns(facts) if facts.in_cluster else ()),
        *_consensus(facts),
    ]


def format_drift(differences: Sequence[str]) -> list[str]:
    """Lists each difference once with its count. Devices come first, since losing one also removes its routes."""
    counts = Counter(differences)
    devices = {
        difference for difference in differences if isinstance(difference, Difference) and difference.kind == DEVICE
    }
    ranked = sorted(counts, key=lambda difference: (difference not in devices, -counts[difference]))
    return [
        f"{difference} ({counts[difference]} times)" if counts[difference] > 1 else difference for difference in ranked
    ]


def _runtime(facts: HostFacts) -> Iterator[Finding]:
    if facts.containerd_error:
        yield error(
            _CONTAINERD,
            f"containerd does not answer: {facts.containerd_error}",
            "look at `systemctl status containerd` and its log; running containers are not affected",
        )
    if facts.restic_missing:
        yield note(OTHER_PROGRAMS, "restic is not installed, so no backup of data works here", "apt-get install restic")
    if facts.proxy_error:
        yield warning(
            OTHER_PROGRAMS,
            f"Envoy does not run on this host, so it can serve no routes and no mesh: {facts.proxy_error}",
            "Fairway's build needs a kernel with 48-bit virtual addresses, which that of a Raspberry Pi 4 lacks; "
            "install such a kernel, or set `program` in [proxy] of /etc/fairway/fairwayd.toml to another build",
        )
    if facts.missing_features:
        yield error(
            _KERNEL_FEATURES,
            f"this host lacks {format_list(facts.missing_features)}; it gets no tasks",
            "load the module or install a kernel that has it, then `fairway doctor` again",
        )
    left_ms = facts.certificate_left_ms
    if left_ms is not None and (
        (left_ms < CERTIFICATE_LEFT_MS_WARN and facts.renewal_problem) or left_ms < CERTIFICATE_LEFT_MS_ERROR
    ):
        build_finding = error if left_ms < CERTIFICATE_LEFT_MS_ERROR else warning
        expiry = f"expires in {left_ms / 3_600_000:.0f} hours" if left_ms > 0 else "has expired"
        reason = f": {facts.renewal_problem}" if facts.renewal_problem else ""
        yield build_finding(
            _CERTIFICATE,
            f"this host's certificate {expiry} and was not renewed{reason}",
            "let the host reach the leader (its clock must be right); it renews by itself, or let it join again",
        )


def _resources(facts: HostFacts) -> Iterator[Finding]:
    for disk in facts.disks:
        free = disk.free_bytes / disk.size_bytes if disk.size_bytes else 1.0
        if free < DISK_FREE_FRACTION_WARN:
            is_full = free_share(disk.free_bytes, disk.size_bytes) < DISK_FREE_FRACTION_ERROR
            yield (error if is_full else warning)(
                _DISK,
                f"{disk.path} ({disk.what}) has {free:.1%} free, {disk.free_bytes >> 20} MiB",
                facts.cleanup_advice.get(disk.device)
                or "`fairway df -v` shows what takes the space, and what is unused",
            )
        inodes = disk.free_inodes / disk.inodes if disk.inodes else 1.0
        if inodes < INODES_FREE_FRACTION_WARN:
            is_full = free_inode_share(disk.free_inodes, disk.inodes) < INODES_FREE_FRACTION_ERROR
            yield (error if is_full else warning)(
                _INODES,
                f"{disk.path} ({disk.what}) has {inodes:.1%} of its inodes free",
                "find the folder with very many small files (`du --inodes -x`) and remove what nobody needs",
            )
    if facts.memory_bytes:
        free = facts.memory_available_bytes / facts.memory_bytes
        if free < MEMORY_FREE_FRACTION_WARN:
            build_finding = error if free < MEMORY_FREE_FRACTION_ERROR else warning
            yield build_finding(
                _MEMORY,
                f"{free:.1%} of the memory is available ({facts.memory_available_bytes >> 20} MiB)",
                "give tasks memory limits and reservations, move some away, or add memory",
            )
    yield from _table_usage_findings(
        _FILE_DESCRIPTORS,
        "fairwayd's file descriptors",
        facts.own_descriptors,
        facts.own_descriptors_max,
        "raise LimitNOFILE of fairwayd's systemd unit, and report it: it should not need so many",
    )
    yield from _table_usage_findings(
        _FILE_DESCRIPTORS,
        "the system's file descriptors",
        facts.descriptors,
        facts.descriptors_max,
        "raise fs.file-max with sysctl, or find the program that leaks them (`lsof | wc -l`)",
    )
    yield from _table_usage_findings(
        _CONNTRACK_TABLE,
        "entries of the kernel's connection table",
        facts.connections,
        facts.connections_max,
        "raise net.netfilter.nf_conntrack_max with sysctl; when the table is full, new connections are dropped",
    )


def volume_findings(volume: VolumeSample) -> Iterator[Finding]:
    """Yields findings for a volume whose own file system is low on space or inodes."""
    name = f"{volume.app}/{volume.name}".removeprefix("/")
    advice = advice_in(volume.tenant, f"enlarge it: `fairway volume grow {name} SIZE`")
    for free, total, resource in (
        (volume.size_bytes - volume.used_bytes, volume.size_bytes, bytes_text(volume.size_bytes)),
        (volume.free_inodes, volume.inodes, "inodes"),
    ):
        if total and free / total < DISK_FREE_FRACTION_WARN:
            build_finding = error if free / total < DISK_FREE_FRACTION_ERROR else warning
            message = f"volume {in_tenant(name, volume.tenant)} has {free / total:.1%} of its {resource} free"
            finding = build_finding(_VOLUME_SPACE, message, advice)
            finding.volume_id = volume.volume_id
            yield finding


def _table_usage_findings(check: Check, resource: str, used: int, limit: int, advice: str) -> list[Finding]:
    if limit <= 0 or used < TABLE_USED_FRACTION_WARN * limit:
        return []
    build_finding = error if used >= TABLE_USED_FRACTION_ERROR * limit else warning
    return [build_finding(check, f"{used} of {limit} {resource} are used", advice)]


def _network(facts: HostFacts) -> Iterator[Finding]:
    if facts.clock_unsynchronised:
        yield note(
            _CLOCK,
            "the kernel says that the clock is not synchronised",
            "run chrony or systemd-timesyncd; certificates and logs need clocks that agree",
        )
    if not facts.forwarding and facts.in_cluster:
        yield error(
            _FORWARDING,
            "IPv4 forwarding is off (net.ipv4.ip_forward=0): packets of tasks are not forwarded",
            "fairwayd turns it on again within seconds; find what turns it off (a sysctl file, another program)",
        )
    if facts.address_missing:
        yield error(
            _ADDRESS,
            f"no interface of this host has its address {facts.address}",
            "give the address back to the interface, or set advertise_address and restart fairwayd",
        )
    if facts.address_conflict:
        yield error(
            _ADDRESS,
            f"another machine ({facts.address_conflict}) has this host's address {facts.address} too",
            "give one of the two another address",
        )
    if facts.network_error:
        yield error(_NETWORK, facts.network_error, "fix the reported problem; fairwayd retries automatically")
    if facts.drift and all(isinstance(message, Difference) and message.kind == DNS for _, message in facts.drift):
        yield warning(
            _DATA_PLANE,
            f"this host's name server did not answer in time, last {facts.drift[-1][0]:.0f} s ago",
            "check whether the host is short of CPU or memory: fairway host ls -o wide",
        )
    elif facts.drift:
        count = f"{'at least ' if len(facts.drift) >= DRIFT_KEPT else ''}{len(facts.drift)}"
        yield warning(
            _DATA_PLANE,
            f"{count} differences between kernel and desired network were repaired within the last "
            f"{RECENT_DRIFT_S / 60:.0f} minutes, the newest {facts.drift[-1][0]:.0f} s ago: "
            f"{format_list(format_drift([message for _, message in facts.drift]))}",
            "find who changes it (a firewall's reload, a network manager, a script that flushes rules)",
        )
    for peer_name, message in facts.path_problems:
        finding = error(_PATHS, message, f"`fairway network trace {facts.name} {peer_name}` says which hop fails")
        finding.peer = peer_name
        yield finding
    if facts.blocking_firewalls and facts.in_cluster:
        yield error(
            PACKET_FILTERS,
            f"another program's firewall drops packets of tasks and hosts: {format_list(facts.blocking_firewalls)}",
            "fairwayd could not add its rules there: accept there what comes in or goes out by the interfaces fwt* "
            "and fwx0; the daemon's log says why",
        )
    if facts.ports_taken:
        yield warning(
            _PUBLISHED_PORTS,
            f"programs of this host listen on published ports and keep them: {format_list(facts.ports_taken)}",
            "stop the program, or publish another port",
        )
    if facts.foreign_firewalls:
        yield note(
            PACKET_FILTERS,
            f"packet filters of other programs may drop packets: {format_list(facts.foreign_firewalls)}",
        )


def _dns(facts: HostFacts) -> Iterator[Finding]:
    if not facts.local_dns_ok:
        yield error(
            _DNS,
            "this host's name server does not answer: tasks here ask other hosts' after a time-out",
            "look for packet filters that drop UDP port 7453, where questions are led to; else restart fairwayd",
        )
    if facts.upstreams_silent:
        all_silent = len(facts.upstreams_silent) == len(facts.upstreams)
        build_finding = error if all_silent else warning
        yield build_finding(
            _UPSTREAM_DNS,
            f"the upstream name server{'s' if len(facts.upstreams_silent) > 1 else ''} "
            f"{', '.join(facts.upstreams_silent)} {'do' if len(facts.upstreams_silent) > 1 else 'does'} not answer"
            + ("; names from outside the cluster do not resolve here" if all_silent else ""),
            "correct /etc/resolv.conf of this host, or set dns_upstreams in fairwayd.toml",
        )
    elif not facts.upstreams:
        yield note(_NO_UPSTREAM, "there is no upstream name server: only names of the cluster resolve here")


def _consensus(facts: HostFacts) -> Iterator[Finding]:
    if facts.raft_error:
        yield error(
            _CONSENSUS,
            f"this host takes no part in the cluster's decisions: {facts.raft_error}",
            "its containers keep running; free space on its disk, and it takes part again"
            if facts.raft_disk_full
            else f"its containers keep running; {facts.raft_advice or 'fix the problem and restart fairwayd'}",
        )
    if facts.quarantined_files:
        yield note(
            _REPLACED_FILES,
            f"damaged files were replaced, and are kept: {format_list(list(facts.quarantined_files))}",
            "check the disk. They hold keys and settings: delete them when they are no longer needed",
        )
    if facts.backup_problem:
        yield warning(_BACKUP, facts.backup_problem, "make the folder writable and large enough")
    yield from overload_findings(facts.overload)
    for check, owner, loops in (
        (_LEADER, "leader", facts.loops_failing),
        (_LOOPS, "host", facts.background_loops_failing),
    ):
        for name, seconds, last_error in loops:
            if seconds >= LOOP_FAILING_S_MIN:
                duration = duration_text(int(seconds) * 1000)
                yield error(
                    check,
                    f'the {owner}\'s loop "{name}" has been failing for {duration}: {last_error}',
                    "the others go on; `journalctl -u fairwayd` on this host has more",
                )
