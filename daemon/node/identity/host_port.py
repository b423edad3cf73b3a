"""Parses and formats host:port addresses."""

from __future__ import annotations

from daemon.node.errors import Refused
from proto.objects_pb2 import NODE_ROLE_VOTER, Node
from proto.rules.addresses import host_port_text, split_host_port
from proto.rules.client_addresses import client_addresses
from raft.store import Store


def parse_host_port(text: str, default_port: int) -> tuple[str, int]:
    """Parses host:port like `split_host_port`, but raises Refused."""
    try:
        return split_host_port(text, default_port)
    except ValueError as error:
        raise Refused(str(error)) from None


def voter_addresses(store: Store) -> list[str]:
    """Returns the host:port of each voter's API, for clients."""
    voters = (node for node in store.table(Node) if node.role == NODE_ROLE_VOTER)
    return [
        host_port_text(address, node.api_port)
        for node in sorted(voters, key=lambda node: node.meta.name)
        for address in client_addresses(node)
    ]
