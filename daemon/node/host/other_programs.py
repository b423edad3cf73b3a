"""Finds what could conflict with Fairway on this host: programs on its ports, networks and saved firewalls."""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from daemon.node.config.sections import Config
from daemon.node.config.settings import metrics_port
from daemon.node.host.listeners import THE_KERNEL, HostListeners
from daemon.node.identity.address_pools import HOST_POOL, VIP_POOL, cut_off, network_text, partly_hidden
from daemon.node.identity.network_settings import VXLAN_PORT
from net.addresses import GATEWAY_ADDRESS
from net.dns_ports import PORT_BEHIND_RULES
from net.errors import KernelError
from net.model import PROBE_PORT
from net.neighbours.firewalls import closed_inputs, locked_tables
from net.neighbours.networks import host_networks
from net.neighbours.port_owners import own_sockets
from net.neighbours.programs import Program, other_programs
from net.nftables.table import table_name
from net.tasks.listeners import listening

logger = logging.getLogger(__name__)

SAVED_FIREWALLS = ("nftables.conf", "nftables.d/*", "nftables/*.nft", "sysconfig/nftables.conf")
# The type of an nftables map that versions before 0.2 created. nft cannot load a dump that contains it.
_UNLOADABLE = "type ipv4_addr . mark : ipv4_addr"
_ETC = Path("/etc")


@dataclass(frozen=True)
class OtherPrograms:
    """Lists the possible conflicts, each as text for messages."""

    ports_taken: tuple[str, ...] = ()  # ports that fairwayd would need; only on a host without a cluster
    # The host's networks that would be unreachable, since they lie inside an address pool of the cluster (or a default
    # pool, without a cluster).
    networks_hidden: tuple[str, ...] = ()
    networks_partly_hidden: tuple[str, ...] = ()  # the host's networks that contain such a pool
    saved_firewalls: tuple[str, ...] = ()  # files that hold Fairway's nftables table in a form that nft cannot load
    stale_firewalls: tuple[str, ...] = ()  # files that hold that table in any other form, on a host without a cluster
    # Nftables tables that drop packets of tasks and that only the program that owns them may change.
    locked_firewalls: tuple[str, ...] = ()
    # Programs that are known to interfere, each with the interfaces or processes that reveal it.
    programs: Mapping[Program, Sequence[str]] = field(default_factory=dict)
    overlay_port_owner: str = ""  # the program on the default VXLAN port; only on a host without a cluster
    metrics_port_taken: tuple[str, ...] = ()
    closed_inputs: tuple[str, ...] = ()  # firewall chains that drop incoming connections by default


def find_other_programs(config: Config, pools: Collection[str]) -> OtherPrograms:
    """Returns the conflicts that can be detected. Blocks.

    `pools` has the cluster's address pools, and is empty on a host without a cluster.
    """
    try:
        networks = host_networks(config.network.interface_prefix)
        ports_taken = () if pools else own_ports_taken(config)
        metrics_port_taken = _taken_ports(config, {("tcp", metrics_port(config))})
        locked_firewalls = locked_tables(config.network.interface_prefix)
        inputs = closed_inputs(config.network.interface_prefix)
        programs = other_programs(config.network.interface_prefix)
        owner = "" if pools else udp_port_owner(config, VXLAN_PORT)
    except KernelError as error:
        logger.warning("look at the host's networks, ports and firewalls: %s", error)
        networks = []
        ports_taken = ()
        locked_firewalls = []
        programs = {}
        owner = ""
        metrics_port_taken = ()
        inputs = []
    checked_pools = pools or (HOST_POOL, VIP_POOL)
    unloadable_files, loadable_files = saved_firewalls(table_name(config.network.interface_prefix))
    return OtherPrograms(
        ports_taken,
        tuple(f"{network_text(network)} in {pool}" for network, pool in cut_off(checked_pools, networks)),
        tuple(f"{network_text(network)} around {pool}" for network, pool in partly_hidden(checked_pools, networks)),
        tuple(unloadable_files),
        () if pools else tuple(loadable_files),
        tuple(locked_firewalls),
        programs,
        owner,
        metrics_port_taken,
        tuple(inputs),
    )


def udp_port_owner(config: Config, port: int) -> str:
    """Returns the program on the port, THE_KERNEL for a tunnel, or "" if it is free. Raises KernelError."""
    listeners = [listener for listener in listening("udp") if listener.port == port]
    described_listeners = HostListeners(config.containerd.cgroup_parent).describe(listeners)
    return next((listener.program or THE_KERNEL for listener in described_listeners), "")


def own_ports(config: Config) -> set[tuple[str, int]]:
    """Returns the (protocol, port) pairs that fairwayd listens on."""
    tcp_ports = {("tcp", port) for port in (config.api.port, config.raft.port, config.join.port)}
    return tcp_ports | {("udp", PROBE_PORT), ("udp", PORT_BEHIND_RULES), ("tcp", PORT_BEHIND_RULES)}


def own_ports_taken(config: Config) -> tuple[str, ...]:
    """Returns the ports that fairwayd needs and others use, as in "7443/tcp (nginx)". Raises KernelError."""
    return _taken_ports(config, own_ports(config))


def _taken_ports(config: Config, ports: Collection[tuple[str, int]]) -> tuple[str, ...]:
    own_inodes = own_sockets()  # this daemon's sockets may still be open if it is just leaving a cluster
    listeners = [
        listener
        for listener in listening("tcp") | listening("udp")
        if (listener.protocol, listener.port) in ports
        and listener.inode not in own_inodes
        and listener.address != GATEWAY_ADDRESS  # the interim name server
    ]
    described_listeners = HostListeners(config.containerd.cgroup_parent).describe(listeners)
    return tuple(
        f"{listener.port}/{listener.protocol} ({listener.program or THE_KERNEL})" for listener in described_listeners
    )


def saved_firewalls(table: str, folder: Path = _ETC) -> tuple[list[str], list[str]]:
    """Returns the nftables boot files that hold a dump of `table`: (those that nft cannot load, the others)."""
    unloadable_files: list[str] = []
    loadable_files: list[str] = []
    for path in sorted(path for pattern in SAVED_FIREWALLS for path in folder.glob(pattern)):
        try:
            text = path.read_text(errors="replace")
        except OSError:
            continue
        if f"table inet {table} " in text:
            (unloadable_files if _UNLOADABLE in text else loadable_files).append(str(path))
    return unloadable_files, loadable_files
