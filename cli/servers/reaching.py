"""Adds the addresses at which the user reaches the hosts to host labels, contexts and tokens.

A host behind its provider's NAT knows only its private address. The user's `ssh` knows the public one.

A context is the stored addresses and credentials of a cluster, as in Docker. A ticket is the decoded content of a token
or invitation, which lists the voters' addresses.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from copy import deepcopy

from cli.printing import output
from connection import contexts
from connection.cluster import Cluster
from connection.failure import CommandFailed
from connection.transport import ssh
from connection.transport.addresses import host_port, records_of
from connection.transport.targets import Target
from proto import control_pb2, objects_pb2
from proto.accounts_api_pb2 import Ticket, VoterAddress
from proto.formats import tickets
from proto.rules.addresses import PRIVATE_RANGES, host_port_text, is_in, is_loopback, is_metadata, is_on_internet
from proto.rules.client_addresses import CLIENT_ADDRESS_LABEL, own_address


def _is_usable_elsewhere(host: str) -> bool:
    return not is_loopback(host) and not is_metadata(host)


def _ssh_addresses(url: str) -> list[str]:
    """Returns the IP addresses that ssh connects to, IPv4 first. Through a jump host, there are none."""
    destination = ssh.Destination.parse(url)
    if destination.settings().has_proxy:
        return []
    try:
        records = records_of(host_port_text(destination.host_name(), 1))
    except (OSError, UnicodeError):
        return []
    hosts = (host_port(record)[0] for record in records)
    return sorted(filter(_is_usable_elsewhere, hosts), key=lambda host: ":" in host)


def record_address(cluster: Cluster, url: str, node_id: str, *, overwrite: bool) -> objects_pb2.Node | None:
    """Labels a privately addressed host with the address that ssh used, if that differs. Returns the node.

    A failure is only a warning, since the host has joined.
    """
    operation = "record where clients reach the host"
    try:
        nodes = cluster.read(operation).GetCluster(control_pb2.GetClusterRequest()).nodes
        node = next((node for node in nodes if node.meta.id == node_id), None)
        if node is None or is_on_internet(own_address(node)):
            return node
        addresses = _ssh_addresses(url)
        if (
            addresses
            and own_address(node) not in addresses
            and (overwrite or CLIENT_ADDRESS_LABEL not in node.meta.labels)
        ):
            request = control_pb2.UpdateNodeRequest(node=node_id, set_labels={CLIENT_ADDRESS_LABEL: addresses[0]})
            return cluster.ask(operation, repeatable=True).UpdateNode(request).node
        return node
    except CommandFailed as failure:
        output.warn(f"{failure}; run this command again")
        return None


def add_to_context(target: Target, url: str, node: objects_pb2.Node) -> None:
    """Adds a voter's address to the stored context of `target`, unless the context learns it from the cluster."""
    if target.folder is None or node.role != objects_pb2.NODE_ROLE_VOTER:
        return
    try:
        stored_contexts = contexts.read(target.folder)
        context = stored_contexts.find(target.context)
        if context.is_ssh:
            contexts.append_address(stored_contexts, context.name, url)
        elif context.addresses[0] not in contexts.voters_of(stored_contexts, context):
            name = ssh.Destination.parse(url).host_name()
            contexts.append_address(stored_contexts, context.name, host_port_text(name, node.api_port))
    except CommandFailed as failure:
        output.warn(f"{node.meta.name} was not added to the context {target.context}: {failure}")


def refresh_context(cluster: Cluster) -> None:
    """Reconnects, so that the context learns the new voters before the only one that it knows can fail."""
    if cluster.target.folder is not None and cluster.target.pem:
        with contextlib.suppress(CommandFailed), contextlib.closing(cluster.successor(failed=False)) as connection:
            connection.open("update the context")


def with_context_addresses(text: str, target: Target) -> str:
    """Returns a token or invitation that also has the addresses at which this machine reaches the cluster."""
    ticket = _ticket_in(text)
    ticket_addresses = [deepcopy(address) for address in ticket.addresses]
    if not ticket_addresses:
        return text
    hosts = [
        host
        for host in _hosts_of(target, ticket_addresses[0].api_port)
        if all(host != address.host for address in ticket_addresses)
    ]
    new_addresses = [
        VoterAddress(host=host, api_port=ticket_addresses[0].api_port, join_port=ticket_addresses[0].join_port)
        for host in hosts
    ]
    # Clients try the addresses in turn, and a private one delays a client outside that network by some seconds.
    ordered_addresses = (
        [*ticket_addresses, *new_addresses]
        if any(is_on_internet(address.host) for address in ticket_addresses)
        else _interleave(new_addresses, ticket_addresses)
    )
    del ticket.addresses[:]
    ticket.addresses.extend(ordered_addresses[: tickets.ADDRESSES_MAX])
    return tickets.encode(tickets.kind_of(text), ticket) if new_addresses else text


def private_note(text: str) -> str:
    """Returns a sentence to append if a token or invitation has only private addresses, or else ""."""
    hosts = [address.host for address in _ticket_in(text).addresses]
    if not hosts or not all(is_in(host, PRIVATE_RANGES) for host in hosts):
        return ""
    return f"\nIt has only private addresses, such as {hosts[0]}. For use outside that network, give --address."


def _ticket_in(text: str) -> Ticket:
    try:
        return tickets.decode(tickets.kind_of(text), text)
    except ValueError:
        return Ticket()


def _interleave(first: Sequence[VoterAddress], second: Sequence[VoterAddress]) -> list[VoterAddress]:
    return [row[index] for index in range(max(len(first), len(second))) for row in (first, second) if index < len(row)]


def _hosts_of(target: Target, api_port: int) -> list[str]:
    """Returns the target's hosts that were not learned from the cluster.

    A host with a port other than `api_port` is skipped, because its port for exchanging tokens is then unknown.
    """
    if target.is_ssh:
        return list(dict.fromkeys(host for url in target.addresses for host in _ssh_addresses(url)[:1]))
    if target.folder is None:
        return []
    try:
        stored_contexts = contexts.read(target.folder)
        context = stored_contexts.find(target.context)
        voters = contexts.voters_of(stored_contexts, context)
        endpoints = [host_port(address) for address in context.addresses if address not in voters]
    except CommandFailed:
        return []
    return list(dict.fromkeys(host for host, port in endpoints if port == api_port and _is_usable_elsewhere(host)))
