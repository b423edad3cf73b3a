"""Builds the chains that pick a service's backend, and those that admit a network's members. Pure.

A service's slots are the positions in its table of backends, and a `Draw` describes how one of them is picked: at
random, round robin (`TURN`) or by a hash of the source address.
"""

from __future__ import annotations

from functools import lru_cache

from net.firewall.balancing import HASH, PROTOCOLS, TURN, Draw, packed
from net.firewall.chains import at_suffix, port_key, rule
from net.nftables import expressions as nft
from net.nftables.families import Family
from net.nftables.ruleset import Chain, Rule

HELD_LOG_GROUP = 7449  # the NFLOG group
SYN_BYTES_MAX = 128
SYNS_PER_SECOND_MAX = 1000


def hold_chain(veths: str, can_log: bool) -> Chain:
    """Returns the chain for a service that is waiting for a backend.

    It drops the first packets of connections, so that clients retry. It also logs the SYNs of tasks, which
    net/firewall/held_connections.py sends again later.
    """
    established = rule("former connections go on to be refused", nft.tcp_begins(no=True), nft.verdict(nft.ACCEPT))
    copy = rule(
        "fairwayd sends it again",
        nft.from_interface(veths),
        nft.tcp_begins(),
        nft.limit(SYNS_PER_SECOND_MAX, SYNS_PER_SECOND_MAX),
        nft.log(HELD_LOG_GROUP, "fairway", SYN_BYTES_MAX),
    )
    drop = rule("a backend is expected", nft.verdict(nft.DROP))
    return Chain((established, copy, drop) if can_log else (established, drop))


@lru_cache(maxsize=8192)
def balance_chain(draw: Draw, families: tuple[Family, ...]) -> Chain:
    """Returns a chain that picks one of a service's slots and sends the connection to its backend.

    A service's own chain contains its VIP, so the elements that jump to it need not change with the number of slots.
    """
    is_vip = draw.what == "vip"
    rules = (_to_slot(draw, family) if is_vip else _to_slot_and_port(draw, family) for family in families)
    return Chain(tuple(slot_rule for slot_rule in rules if slot_rule is not None))


def _to_slot(draw: Draw, family: Family) -> Rule:
    key = family.destination() + _load_slot_number(draw, family, family.after_address)
    return rule(f"one of {draw.count} slots", family.only(), key, family.redirect_by("backends"))


def _to_slot_and_port(draw: Draw, family: Family) -> Rule | None:
    """Returns the rule for a published port, or None if it is published at an address of the other family."""
    suffix = draw.what.removeprefix("published")
    if suffix and suffix != at_suffix(family):
        return None
    # `nft` accepts a constant in such a key only as a random number modulo 1 with an offset.
    vip = nft.random_number(1, nft.WORD_0, first=int.from_bytes(packed(draw.vip)))
    return rule(
        f"one of {draw.count} slots of {draw.vip} and its port",
        family.only(),
        nft.meta(nft.META_L4PROTO),  # `nft` accepts a port only after a protocol match
        nft.compare(bytes([PROTOCOLS[draw.protocol]])),
        vip,
        _load_slot_number(draw, family, nft.WORD_1),
        nft.lookup(f"port_backends{family.suffix}", nft.FIRST, nft.FIRST),
        port_key(family, at=bool(suffix), register=nft.WORD_4),
        nft.lookup(f"published_targets{suffix}", nft.SECOND, nft.SECOND),
        family.redirect(nft.SECOND),
    )


def _load_slot_number(draw: Draw, family: Family, register: int) -> bytes:
    """Loads a slot's number."""
    if draw.kind == TURN:
        return nft.next_number(draw.count, register)
    if draw.kind == HASH:
        return family.hashed_source(draw.count, register)
    return nft.random_number(draw.count, register)


def group_chains(name: str, families: tuple[Family, ...], open_to: dict[int, tuple[int, ...]]) -> dict[str, Chain]:
    """Returns chains that accept sources sharing a network with the destination, and pass on the rest.

    Other sources go to the chain `stranger`, which accepts only hosts and trusted ranges. `open_to` maps each address
    family to the unique numbers (ordinals) of the networks whose members reach each other over that family.
    """
    chains = {}
    for family in families:
        rules = []
        if not family.is_ipv6 and len(families) > 1:
            ipv6 = families[1]
            rules.append(rule("IPv6", ipv6.only(), nft.verdict(nft.GOTO, name + ipv6.suffix)))
        rules += [
            rule(
                f"members of network {ordinal}",
                family.source_in(f"net_{ordinal}"),
                nft.verdict(nft.ACCEPT),
            )
            for ordinal in open_to[family.number]
        ]
        rules.append(rule("not a member", nft.verdict(nft.GOTO, f"stranger{family.suffix}")))
        chains[name + family.suffix] = Chain(tuple(rules))
    return chains
