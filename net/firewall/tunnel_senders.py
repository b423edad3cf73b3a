"""Builds the chain that accepts tunnel packets only from the cluster's hosts. Pure.

Traffic from the tunnel is assumed to have been admitted by another host, so whoever can send into it can reach tasks.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

from net.model import NetworkConfig
from net.nftables import expressions as nft
from net.nftables.families import Family, underlay_families
from net.nftables.ruleset import INPUT, Chain, Hook, Rule
from net.overlay.wireguard_plan import accepts_clear

CHAIN = "tunnel_senders"
_VXLAN_ID_OFFSET = 8 + 4  # after the UDP header and VXLAN's flags (RFC 7348, section 5)
_BEFORE_FILTER = -10


def tunnel_packet(config: NetworkConfig) -> bytes:
    """Matches VXLAN packets with the cluster's network id, since other networks may share the port."""
    port = nft.destination_port(nft.FIRST) + nft.compare(struct.pack(">H", config.vxlan_port))
    network = nft.payload(nft.FIRST, nft.TRANSPORT, _VXLAN_ID_OFFSET, 3) + nft.compare(config.vxlan_id.to_bytes(3))
    return nft.is_udp() + port + network


def tunnel_senders(config: NetworkConfig, families: Sequence[Family], wireguard: str) -> Chain:
    """Returns a chain that drops unencrypted VXLAN packets: all if hosts encrypt, or else those of unknown senders.

    `wireguard` is the pattern of the devices' names. WireGuard itself lets a peer send from its one address only.
    """
    unencrypted = tunnel_packet(config) + nft.from_interface(wireguard, unequal=True)
    drop = nft.verdict(nft.DROP)
    rules: tuple[Rule, ...]
    if not accepts_clear(config.encryption):
        rules = (Rule("hosts send to each other encrypted only", unencrypted + drop),)
    else:
        rules = tuple(
            Rule(
                "no host of the cluster",
                family.only()
                + unencrypted
                + family.source()
                + nft.lookup(f"underlays{family.suffix}", absent=True)
                + drop,
            )
            for family in underlay_families(families)
        )
    return Chain(rules, Hook("filter", INPUT, _BEFORE_FILTER))
