"""Decides which peers a host's tunnel between sites has. Pure.

A host without a public address opens its tunnels itself ("dials in"). The relay is the host that forwards between such
hosts.
"""

from __future__ import annotations

from net.overlay.site_tunnel import SitePeer
from net.overlay.wireguard_keys import KEY_BYTES
from net.overlay.wireguard_plan import Peer
from proto import objects_pb2 as objects
from proto.rules.paths import SITE_PORT, Path, path_between, site_address, site_pool

# Routers forget an idle UDP flow after 30 s. The keepalive interval also limits how long a peer keeps sending to the
# old address of a NAT router whose address has changed.
KEEPALIVE_SECONDS = 15


def peer_of(local: objects.Node, node: objects.Node, relay_id: str) -> SitePeer | None:
    """Returns the tunnel peer for `node`, or None if the two hosts have no tunnel of their own.

    A host without a public address exchanges all traffic that matches no other peer with the relay. So both ends of
    a path must use the same relay, even if it is in their own zone.
    """
    path = path_between(local, node, True)
    is_private = not local.public_address
    peer_is_our_relay = is_private and node.meta.id == relay_id
    we_relay_for_peer = not node.public_address and local.meta.id == relay_id
    if node.meta.id == local.meta.id or len(node.site_key) != KEY_BYTES:
        return None
    if path is Path.PUBLIC:
        endpoint = node.public_address
        port = node.public_port or SITE_PORT
    elif peer_is_our_relay:
        endpoint = node.address
        port = SITE_PORT
    elif path is Path.DIALLED_IN or we_relay_for_peer:
        endpoint = ""
        port = 0
    else:
        return None
    allowed_ips = site_pool(node.address) if peer_is_our_relay else site_address(node)
    return SitePeer(
        node.meta.id, Peer(node.site_key, endpoint, port, allowed_ips), KEEPALIVE_SECONDS if is_private else 0
    )
