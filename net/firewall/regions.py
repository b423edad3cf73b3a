"""Builds the rules that redirect calls to the host's proxy if they may go to another region. Pure.

Such a call is a "crossing": a (local task, VIP, TCP port) in `Regions.crossings`. A host without crossings has none of
these chains. A call that is not redirected stays in this region: it reaches the service's tasks here, or is refused if
there are none. A region is one of several linked clusters. `Steps` collects the changes to the nftables table.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from net.firewall.accept_mark import BEFORE_FILTERS, MARK
from net.firewall.balancing import packed, port_key_bytes
from net.firewall.chains import port_key, rule
from net.firewall.mesh import BEFORE_BALANCING, to_proxy
from net.model import CROSSING_PORT, Regions
from net.nftables import expressions as nft
from net.nftables.families import Family
from net.nftables.ruleset import (
    INPUT,
    PREROUTING,
    TYPE_ADDRESS,
    TYPE_ADDRESS_IPV6,
    TYPE_PORT,
    TYPE_PROTOCOL,
    Chain,
    Hook,
    Rule,
    SetShape,
    concatenation,
)
from net.nftables.steps import Steps

CHAINS = ("regions_prerouting", "regions_input")


def advance_regions(regions: Regions | None, families: Sequence[Family], veths: str, steps: Steps) -> None:
    crossings = regions.crossings if regions is not None else frozenset()
    for family in families:
        name = f"crossings{family.suffix}"
        prefix = family.prefix
        keys = (
            prefix + packed(task) + prefix + packed(vip) + port_key_bytes("tcp", port) for task, vip, port in crossings
        )
        if crossings or steps.has_set(name):
            steps.whole_set(name, dict.fromkeys(keys), _shape(family))
    if not crossings:
        steps.remove_chains([name for name in CHAINS if steps.has_chain(name)])
        return
    outgoing = tuple(
        rule(
            "calls that may leave the region",
            nft.from_interface(veths),
            _is_crossing(family),
            to_proxy(family, CROSSING_PORT),
        )
        for family in families
    )
    incoming = tuple(input_rule for family in families for input_rule in _input(family, veths))
    steps.chain(CHAINS[0], Chain(outgoing, Hook("nat", PREROUTING, BEFORE_BALANCING)))
    steps.chain(CHAINS[1], Chain(incoming, Hook("filter", INPUT, BEFORE_FILTERS)))


def _shape(family: Family) -> SetShape:
    address = TYPE_ADDRESS_IPV6 if family.is_ipv6 else TYPE_ADDRESS
    return SetShape(concatenation(address, address, TYPE_PROTOCOL, TYPE_PORT), 2 * family.address_bytes + 8)


def _is_crossing(family: Family) -> bytes:
    key = family.source(nft.WORD_0) + port_key(family, at=True, register=nft.WORD_0 + family.address_bytes // 4)
    return family.only() + key + nft.lookup(f"crossings{family.suffix}")


def _input(family: Family, veths: str) -> Iterator[Rule]:
    to_port = family.to_own(CROSSING_PORT)
    redirected = nft.connection_has(nft.CT_STATUS, nft.STATUS_DNAT)
    yield rule("tasks of this host", to_port, nft.from_interface(veths), redirected, MARK, nft.verdict(nft.ACCEPT))
    yield rule("nobody else reaches the proxy here", to_port, nft.tcp_begins(), nft.verdict(nft.GOTO, "refuse"))
