"""Reads a task's network from the kernel: both ends of its interface, addresses, routes and listeners.

The fields of `TaskEnd` that end in `_there` say whether an object exists, and those in `_right` whether it is correct.
`prefix` starts the names of Fairway's interfaces.
"""

from __future__ import annotations

from pathlib import Path

from net.addresses import task_interface, task_mac
from net.errors import NetworkError
from net.netlink import links, routes
from net.netlink.addresses import list_addresses, read_address
from net.netlink.namespaces import is_namespace, within_namespace
from net.netlink.socket import NETLINK_ROUTE, Netlink
from net.tasks.listeners import listeners
from net.tasks.route_lookup import look_up
from proto.doctor_pb2 import TaskEnd

_FOLDER = "netns"
_OUTSIDE_ADDRESS = "192.0.2.1"  # a documentation address (RFC 5737), which takes the default route


def namespace_of(run_folder: Path, task_id: str) -> Path:
    """Returns the file on which a task's network namespace is bind-mounted (net/tasks/interfaces.py)."""
    return run_folder / _FOLDER / task_id


def look_at(run_folder: Path, prefix: str, task_id: str, address: str, protocol: str) -> TaskEnd:
    """Inspects a task's network, and reports failures in `error`. Blocks for a few milliseconds."""
    path = namespace_of(run_folder, task_id)
    end = TaskEnd(known=True, address=address, interface=task_interface(prefix, task_id))
    end.namespace_there = is_namespace(path)
    try:
        with Netlink(NETLINK_ROUTE) as netlink:
            _inspect_host_end(netlink, end)
        if end.namespace_there:
            within_namespace(path, lambda: _inspect_task_end(end, protocol))
    except (NetworkError, OSError) as error:
        end.error = str(error)
    return end


def _inspect_host_end(netlink: Netlink, end: TaskEnd) -> None:
    link_reply = netlink.get(links.get_link(end.interface))
    if link_reply is None:
        return
    link = links.read_link(link_reply)
    end.interface_there = True
    end.interface_up = link.up
    end.route_to_task = look_up(netlink, end.address).device == end.interface
    for reply in netlink.dump(routes.list_neighbours(link.number)):
        neighbour = routes.read_neighbour(reply)
        if neighbour is not None and neighbour.address == end.address:
            end.neighbour_right = neighbour.mac == task_mac(end.address)


def _inspect_task_end(end: TaskEnd, protocol: str) -> None:
    with Netlink(NETLINK_ROUTE) as netlink:
        link_reply = netlink.get(links.get_link("eth0"))
        if link_reply is not None:
            link = links.read_link(link_reply)
            end.inside_up = link.up
            for reply in netlink.dump(list_addresses()):
                address = read_address(reply)
                if address is not None and address.device == link.number:
                    end.addresses_inside.append(address.address)
            end.default_route_inside = look_up(netlink, _OUTSIDE_ADDRESS).device == "eth0"
    end.listeners.extend(listeners(protocol))
