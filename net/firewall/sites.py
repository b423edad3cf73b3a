"""Builds the chains that confine the site tunnel's addresses to the tunnel, and keep tasks out of it. Pure.

A site is one location of a cluster that spans several networks, and a WireGuard tunnel connects the sites. Hosts trust
the addresses inside that tunnel as they trust each other's private addresses. WireGuard lets each peer send only from
its own address.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

from net.firewall.accept_mark import BEFORE_FILTERS, MARK
from net.firewall.chains import rule
from net.model import Host
from net.nftables import expressions as nft
from net.nftables.families import Family, underlay_families
from net.nftables.ruleset import FORWARD, INPUT, POSTROUTING, PREROUTING, Chain, Hook
from proto.rules.paths import SITE_PORT, site_pool

CHAINS = ("sites_in", "sites_input", "sites_forward", "sites_out")
_ACCEPT = nft.verdict(nft.ACCEPT)
_DROP = nft.verdict(nft.DROP)


def site_chains(local: Host, families: Sequence[Family], device: str) -> dict[str, Chain]:
    """Returns the chains for a cluster with several sites. `device` is the name of the tunnel."""
    family = underlay_families(families)[":" in local.address]
    pool = site_pool(local.address)
    from_tunnel = nft.from_interface(device)
    not_from_tunnel, not_to_tunnel = (
        match_interface(device, unequal=True) + match_interface("lo", unequal=True)
        for match_interface in (nft.from_interface, nft.to_interface)
    )
    to_port = nft.is_udp() + nft.destination_port(nft.FIRST) + nft.compare(struct.pack(">H", SITE_PORT))
    published = nft.connection_has(nft.CT_STATUS, nft.STATUS_DNAT)
    forward = (
        rule("relayed between two sites", from_tunnel, nft.to_interface(device), _ACCEPT),
        rule("replies", nft.is_reply(), _ACCEPT),
        rule("nothing else enters the tunnel", family.to_pool(pool), nft.verdict(nft.GOTO, "not_allowed")),
        rule("other sites use published ports", from_tunnel, published, _ACCEPT),
        rule("this host is no router for other sites", from_tunnel, _DROP),
    )
    chains = (
        Chain((rule("forged", not_from_tunnel, family.from_pool(pool), _DROP),), Hook("filter", PREROUTING, -301)),
        Chain((rule("hosts dial in from any address", to_port, MARK),), Hook("filter", INPUT, BEFORE_FILTERS)),
        Chain(forward, Hook("filter", FORWARD, -4)),
        Chain(
            (rule("never in the clear", not_to_tunnel, family.to_pool(pool), _DROP),), Hook("filter", POSTROUTING, 120)
        ),
    )
    return dict(zip(CHAINS, chains, strict=True))
