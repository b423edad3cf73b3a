"""Says which hosts a change of a public address affects. Pure."""

from __future__ import annotations

from copy import deepcopy

from proto.control_pb2 import GetClusterReply
from proto.rules.paths import (
    SITE_PORT,
    address_from,
    is_stretched,
    public_place,
    read_public_place,
    zone_of,
)
from spec.words import names_text

NAMES_SHOWN_MAX = 20


def path_changes(state: GetClusterReply, name: str, address: str) -> list[str]:
    """Returns warnings; none for a node or an address that the cluster will refuse."""
    before = next((node for node in state.nodes if name in (node.meta.name, node.meta.id)), None)
    if before is None:
        return []
    after, was_stretched = deepcopy(before), is_stretched(state.cluster)
    try:
        after.public_address, after.public_port = read_public_place(address) if address else ("", 0)
    except ValueError:
        return []
    if public_place(after) == public_place(before):
        return []
    stretched, others = was_stretched or bool(address), [node for node in state.nodes if node is not before]
    found = []
    if elsewhere := sorted(node.meta.name for node in others if stretched and zone_of(node) != zone_of(before)):
        way = f"at {public_place(after)} (UDP {after.public_port or SITE_PORT})" if address else "only if it dials out"
        found.append(
            f"{names_text(elsewhere, 'hosts', NAMES_SHOWN_MAX)} in other zones will reach {before.meta.name} {way}, "
            "through the tunnel between sites; hosts of one network belong in one zone"
        )
    pairs = [(before, after), *((node, node) for node in others)]
    hidden = (
        old for old, new in pairs if address_from(None, old, was_stretched) and not address_from(None, new, stretched)
    )
    if names := sorted(node.meta.name for node in hidden):
        found.append(
            f"{names_text(names, 'hosts', NAMES_SHOWN_MAX)} will have no address for the outside: DNS names of the "
            "cluster, new hosts and other regions use only hosts with a public one"
        )
    return found
