"""Detects other programs that manage part of this host's network, by their interfaces and sockets."""

from __future__ import annotations

from enum import Enum, auto

from net.neighbours.port_owners import own_sockets, owners
from net.netlink import links
from net.netlink.socket import NETLINK_ROUTE, Netlink
from net.tasks.listeners import listening

_DNS_PORT = 53
_KUBELET_PORT = 10250
_KUBELETS = ("kubelet", "kubelite", "k3s")  # prefixes of process names


class Program(Enum):
    DOCKER = auto()
    KUBERNETES = auto()
    NAME_SERVER = auto()
    TAILSCALE = auto()
    WIREGUARD = auto()


def other_programs(interface_prefix: str) -> dict[Program, list[str]]:
    """Returns each detected program with the interfaces or processes that reveal it. Raises KernelError."""
    evidence = [*_by_interfaces(interface_prefix), *_by_sockets()]
    by_program = {program: sorted({name for detected, name in evidence if detected is program}) for program in Program}
    return {program: names for program, names in by_program.items() if names}


def _by_interfaces(interface_prefix: str) -> list[tuple[Program, str]]:
    with Netlink(NETLINK_ROUTE) as netlink:
        replies = netlink.dump(links.list_links())
    evidence = []
    for link in map(links.read_link, replies):
        wireguard = link.kind == "wireguard" or (link.kind == "tun" and link.name.startswith("wg"))
        if link.name in ("docker0", "docker_gwbridge"):
            evidence.append((Program.DOCKER, link.name))
        elif link.name.startswith("tailscale"):
            evidence.append((Program.TAILSCALE, link.name))
        elif wireguard and not link.name.startswith(f"{interface_prefix}w"):
            evidence.append((Program.WIREGUARD, link.name))
    return evidence


def _by_sockets() -> list[tuple[Program, str]]:
    name_servers = {listener.inode for listener in listening("udp") if listener.port == _DNS_PORT} - own_sockets()
    kubelets = {listener.inode for listener in listening("tcp") if listener.port == _KUBELET_PORT}
    return [
        (Program.NAME_SERVER if inode in name_servers else Program.KUBERNETES, owner.program)
        for inode, owner in owners(name_servers | kubelets).items()
        if inode in name_servers or owner.program.startswith(_KUBELETS)
    ]
