"""Finds conflicts between Fairway and other software on a host. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from daemon.monitoring.health.findings import Check, error, format_list, note, shown_note, warning
from daemon.node.host.other_programs import OtherPrograms
from daemon.node.identity.network_settings import VXLAN_PORT
from net.neighbours.programs import Program
from proto.doctor_pb2 import Finding

_SETUP_ADVICE = "it is advice on the host's setup"
PORTS = Check("ports", why_no_problem=_SETUP_ADVICE)
_METRICS_PORT = Check("metrics port", why_no_problem=_SETUP_ADVICE)
SAVED_FIREWALL = Check("saved firewall", why_no_problem=_SETUP_ADVICE)
ADDRESS_POOLS = Check("address pools", why_no_problem=_SETUP_ADVICE)
OTHER_PROGRAMS = Check("other programs", why_no_problem=_SETUP_ADVICE)
PACKET_FILTERS = Check(
    "packet filters", why_no_problem="it reads all rules; those that block probes raise path-failing"
)
_VPN_ADVICE = (
    "for a cluster over this VPN, give the host's address in it to `fairway init --address` or `join --address`"
)
_OUTSIDE_PORTS = "80/tcp, 443/tcp and 443/udp for routes, and 7443/tcp for contexts"
# What a program means for Fairway, and what to consider before `init` or `join`.
_PROGRAMS = {
    Program.DOCKER: (
        "Docker is on this host ({}); its containers keep running",
        "to move its apps to Fairway: `fairway import compose` or `fairway import swarm`",
    ),
    Program.KUBERNETES: (
        "Kubernetes runs on this host ({}); Fairway cannot see its service range, node ports or reservations",
        "keep `fairway init --address-pool` and `--vip-pool` outside its service range, and publish none of its ports",
    ),
    Program.NAME_SERVER: ("another name server has port 53 ({}) and keeps it; tasks ask Fairway's own", ""),
    Program.TAILSCALE: ("Tailscale is on this host ({})", _VPN_ADVICE),
    Program.WIREGUARD: ("another program uses WireGuard on this host ({})", _VPN_ADVICE),
}


def _remove_table_command(path: str) -> str:
    return f"sed -i '/^table [a-z6]* fairway_/,/^}}/d' {path}"


def other_program_findings(programs: OtherPrograms, firewalls: Sequence[str], *, in_cluster: bool) -> Iterator[Finding]:
    """Yields the conflicts. `firewalls` lists other programs' chains that drop the cluster's traffic."""
    yield from _programs(programs, in_cluster=in_cluster)
    if programs.ports_taken:
        yield error(
            PORTS,
            f"other programs have ports that fairwayd needs: {format_list(programs.ports_taken)}",
            "stop them, or give fairwayd others: `port` in [api], [raft] and [join] of /etc/fairway/fairwayd.toml",
        )
    if programs.metrics_port_taken:
        yield warning(
            _METRICS_PORT,
            f"another program has the port for metrics, so none are served: {format_list(programs.metrics_port_taken)}",
            "stop it, or set `port` in [metrics] of /etc/fairway/fairwayd.toml to another, or to 0 for none",
        )
    for path in programs.saved_firewalls:
        yield error(
            SAVED_FIREWALL,
            f"{path} was saved with the table of an older Fairway, which nft cannot load: after a restart this host "
            "has no firewall",
            f"{_remove_table_command(path)}   (fairwayd makes its table by itself)",
        )
    for path in programs.stale_firewalls:
        yield warning(
            SAVED_FIREWALL,
            f"{path} holds the table of a cluster that this host is not in: after a restart, ports published there "
            "do not reach this host's programs",
            _remove_table_command(path),
        )
    if in_cluster:
        # A network of this host is hidden if an address pool of the cluster overlaps it.
        for network in programs.networks_hidden:
            yield error(
                ADDRESS_POOLS,
                f"this host does not reach {network}, a pool of the cluster",
                "give that network other addresses",
            )
        for network in programs.networks_partly_hidden:
            yield note(ADDRESS_POOLS, f"a pool of the cluster hides a part of {network}")
    elif overlapping_networks := [*programs.networks_hidden, *programs.networks_partly_hidden]:
        yield note(
            ADDRESS_POOLS,
            f"the default address pools meet networks of this host: {format_list(overlapping_networks)}",
            "`fairway init` takes others by itself; a cluster that has these pools is not for this host",
        )
    if programs.locked_firewalls:
        yield error(
            PACKET_FILTERS,
            "a firewall drops packets of tasks and lets nobody add rules: "
            f"table {format_list(programs.locked_firewalls)}",
            "for firewalld, set NftablesTableOwner=no in /etc/firewalld/firewalld.conf, then restart firewalld",
        )
    if firewalls and not in_cluster:
        yield note(
            PACKET_FILTERS,
            f"another program's firewall drops what it does not know: {format_list(firewalls)}",
            "fairwayd adds rules there for what the cluster sends; open port 7445/tcp for hosts that are to join, "
            f"5353/udp if they use `lan`, and {_OUTSIDE_PORTS}",
        )
    if programs.closed_inputs and in_cluster:
        yield shown_note(
            PACKET_FILTERS,
            f"another program's firewall decides who reaches routes and the API: {format_list(programs.closed_inputs)}",
            f"open {_OUTSIDE_PORTS}",
        )


def _programs(programs: OtherPrograms, *, in_cluster: bool) -> Iterator[Finding]:
    for program, names in programs.programs.items():
        message, advice = _PROGRAMS[program]
        yield note(OTHER_PROGRAMS, message.format(format_list(names)), "" if in_cluster else advice)
    if programs.overlay_port_owner:
        yield warning(
            PORTS,
            f"{programs.overlay_port_owner} has {VXLAN_PORT}/udp, the default port of the overlay; "
            "only plain VXLAN devices, such as Docker Swarm's, can share it",
            "if it is something else, the cluster needs another port: `fairway init --vxlan-port 4790`",
        )
