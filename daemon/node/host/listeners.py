"""Reports the ports in use on this host to the cluster, with the programs that own them."""

from __future__ import annotations

from collections.abc import Iterable

from net.addresses import GATEWAY_ADDRESS
from net.firewall.host_ports import HostPorts
from net.neighbours.port_owners import Owner, owners
from net.tasks.listeners import LISTENERS_MAX, Listener
from proto import objects_pb2 as objects

THE_KERNEL = "the kernel"  # the owner of sockets such as VXLAN's and WireGuard's
_WILDCARD_ADDRESSES = ("0.0.0.0", "::")  # noqa: S104 - compared with, not bound to


class HostListeners:
    """Caches the owners of sockets, since finding them requires a scan of all processes."""

    def __init__(self, cgroup_parent: str) -> None:
        self._cgroup_prefix = f"{cgroup_parent.rstrip('/')}/"
        self._owners: dict[int, Owner] = {}

    def scan(self) -> frozenset[Listener]:
        """Returns the sockets that are listening now."""
        ports = HostPorts()
        ports.scan()
        return ports.listeners

    def describe(self, listeners: Iterable[Listener], own_addresses: Iterable[str] = ()) -> list[objects.HostListener]:
        """Describes up to LISTENERS_MAX listeners, sorted by port.

        Leaves out those on the tasks' gateway and on `own_addresses`, where fairwayd itself serves DNS.
        """
        listeners = [listener for listener in listeners if listener.address not in (GATEWAY_ADDRESS, *own_addresses)]
        inodes = {listener.inode for listener in listeners if listener.inode}
        if not inodes <= self._owners.keys():
            self._owners = owners(inodes)
            self._owners.update((inode, Owner("", "")) for inode in inodes - self._owners.keys())
        by_port: dict[tuple[int, str, str], objects.HostListener] = {}
        for listener in listeners:
            owner = self._owners.get(listener.inode, Owner("", ""))
            address = "" if listener.address in _WILDCARD_ADDRESSES else listener.address
            by_port[listener.port, listener.protocol, address] = objects.HostListener(
                protocol=listener.protocol,
                address=address,
                port=listener.port,
                program=owner.program,
                container_id=self._container(owner.cgroups),
            )
        return [by_port[key] for key in sorted(by_port)[:LISTENERS_MAX]]

    def _container(self, cgroups: str) -> str:
        """Returns the container id in proc_pid_cgroup(5) lines (NUMBER:CONTROLLERS:PATH), or ""."""
        for line in cgroups.splitlines():
            path = line.split(":", 2)[-1]
            if self._cgroup_prefix in path:
                return path.split(self._cgroup_prefix, 1)[1].split("/")[0]
        return ""
