"""What other programs' firewalls have to let pass for Fairway, and where in them that stands. Pure.

An `accept` in our own table does not count against another base chain that drops. So where one of those does (Docker's,
ufw's, firewalld's, a person's), it gets a few rules of ours, as late as they still take effect: what its owner refuses
on purpose stays refused. `iptables` shows them as any other rule.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass

from net.host_marks import ACCEPT_MARK, ACCEPT_MARK_MASK
from net.nftables import expressions as nft
from net.nftables.ruleset import FORWARD, INPUT

ChainKey = tuple[int, str, str]  # family, table, chain
FIREWALLD = "firewalld"  # its table; its zones refuse before its chains end
_FAMILIES = {1: "inet", 2: "ip", 10: "ip6"}
# Chains that ufw never deletes. A rule that we put back into ufw-user-input during a reload would keep ufw from
# deleting that chain; it then takes itself for started, and the host is left without a firewall.
_UFW = {INPUT: ("ufw-after-input", "ufw6-after-input"), FORWARD: ("ufw-after-forward", "ufw6-after-forward")}


@dataclass(frozen=True)
class OtherRule:
    handle: int
    opening: int = -1  # the number of our opening that it is; -1: it is somebody else's
    final: bool = False  # drops or refuses whatever comes to it


@dataclass(frozen=True)
class OtherChain:
    key: ChainKey
    hook: int = -1  # -1: none, or of another type than filter
    drops: bool = False  # what its rules do not decide
    rules: tuple[OtherRule, ...] = ()


@dataclass(frozen=True)
class Opening:
    """A rule to add: at the end of a chain, or before a rule of it."""

    chain: ChainKey
    number: int
    expressions: bytes
    before: int = 0  # a handle


def openings(prefix: str) -> dict[int, tuple[bytes, ...]]:
    """By hook: what is let pass. Towards the host itself that is what our chain `vouch` has marked."""
    accept = nft.verdict(nft.ACCEPT)
    vouched = (
        nft.meta(nft.META_MARK) + nft.mask(nft.host_word(ACCEPT_MARK_MASK)) + nft.compare(nft.host_word(ACCEPT_MARK))
    )
    return {
        # Not all names that begin with the prefix: Proxmox has fwbr*, fwln* and fwpr*.
        FORWARD: tuple(
            way(name) + accept
            for name in (f"{prefix}t*", f"{prefix}x*")
            for way in (nft.from_interface, nft.to_interface)
        ),
        INPUT: (vouched + accept,),
    }


def closed(chains: Collection[OtherChain]) -> Iterator[OtherChain]:
    """Base chains that drop or refuse what they do not know."""
    for chain in chains:
        if chain.hook in (FORWARD, INPUT) and (chain.drops or any(rule.final for rule in chain.rules)):
            yield chain


def plan(chains: Collection[OtherChain], prefix: str) -> tuple[list[Opening], list[tuple[ChainKey, int]]]:
    """(rules to add, rules of ours to remove by their handles). Nothing where all is as it should be."""
    wanted = openings(prefix)
    by_key = {chain.key: chain for chain in chains}
    places = {place.key: base.hook for base in closed(chains) for place in [_place(base, by_key)]}
    add: list[Opening] = []
    remove: list[tuple[ChainKey, int]] = []
    for chain in chains:
        ours = [rule for rule in chain.rules if rule.opening >= 0]
        hook = places.get(chain.key)
        if hook is None:
            remove += [(chain.key, rule.handle) for rule in ours]
            continue
        before = _before(chain)
        effective = chain.rules[: before if before is not None else len(chain.rules)]
        if [rule.opening for rule in ours] == [*range(len(wanted[hook]))] and set(ours) <= set(effective):
            continue
        remove += [(chain.key, rule.handle) for rule in ours]
        others = [rule for rule in chain.rules[before:] if rule.opening < 0] if before is not None else []
        at = others[0].handle if others else 0
        add += [Opening(chain.key, number, each, at) for number, each in enumerate(wanted[hook])]
    return add, remove


def chain_text(chain: OtherChain) -> str:
    family, table, name = chain.key
    return f"table {_FAMILIES.get(family, family)} {table}, chain {name}"


def _place(base: OtherChain, chains: dict[ChainKey, OtherChain]) -> OtherChain:
    """Where rules of ours belong: ufw has chains that follow its user's rules, and logs what comes to the end."""
    family, table, _ = base.key
    for name in _UFW[base.hook]:
        enabled = (family, table, name.replace("after", "user")) in chains  # else nothing may lead to what ufw has left
        if enabled and (family, table, name) in chains:
            return chains[family, table, name]
    return base


def _before(chain: OtherChain) -> int | None:
    """The place of the first rule that ours must precede; None: the end will do."""
    if chain.key[1] == FIREWALLD:
        return next((number for number, rule in enumerate(chain.rules) if rule.opening < 0), None)
    return next((number for number, rule in enumerate(chain.rules) if rule.final), None)
