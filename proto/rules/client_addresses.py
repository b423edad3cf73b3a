"""Decides at which addresses clients look for a host. Pure."""

from __future__ import annotations

import re

from proto import objects_pb2 as objects
from proto.rules.addresses import address_in

CLIENT_ADDRESS_LABEL = "client-address"
INGRESS_ADDRESS_LABEL = "ingress-address"
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9.-]{0,252}")


def own_address(node: objects.Node) -> str:
    return node.public_address or node.address


def client_addresses(node: objects.Node) -> list[str]:
    """Returns the address in the node's labels, if it has one, followed by the node's own address.

    A host behind its provider's NAT does not know its public address. Clients inside the provider's network may reach
    only the private one, so that stays in the list.
    """
    labels = node.meta.labels
    entries = (labels.get(CLIENT_ADDRESS_LABEL) or labels.get(INGRESS_ADDRESS_LABEL, "")).replace(",", " ").split()
    valid_entries = [entry for entry in entries if _NAME.fullmatch(entry) or ("%" not in entry and address_in(entry))]
    return list(dict.fromkeys([*valid_entries[:1], own_address(node)]))
