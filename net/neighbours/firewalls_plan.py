"""Plans which rules Fairway needs in other programs' firewalls, and where they go. Pure.

An `accept` in our table does not override a drop in another base chain, such as Docker's, ufw's, firewalld's or an
administrator's. Such a chain therefore gets a few of our rules. They go as late as possible, so that what its owner
rejects on purpose stays rejected. `iptables` lists them like any other rule.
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
    opening: int = -1  # its index in `openings`; -1: not our rule
    final: bool = False  # drops or rejects unconditionally


@dataclass(frozen=True)
class OtherChain:
    key: ChainKey
    hook: int = -1  # -1: none, or of another type than filter
    drops: bool = False  # its default policy is drop
    rules: tuple[OtherRule, ...] = ()


@dataclass(frozen=True)
class RuleInsertion:
    """Describes a rule to add: at the end of a chain, or before a rule of it."""

    chain: ChainKey
    number: int
    expressions: bytes
    before: int = 0  # a handle


def openings(prefix: str) -> dict[int, tuple[bytes, ...]]:
    """Returns our accept rules by hook. The input rule accepts what the `vouch` chain has marked."""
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


def closed_chains(chains: Collection[OtherChain]) -> Iterator[OtherChain]:
    """Yields the base chains that drop or reject by default."""
    for chain in chains:
        if chain.hook in (FORWARD, INPUT) and (chain.drops or any(rule.final for rule in chain.rules)):
            yield chain


def plan(chains: Collection[OtherChain], prefix: str) -> tuple[list[RuleInsertion], list[tuple[ChainKey, int]]]:
    """Returns the rules to add, and the chains and handles of our rules to remove."""
    wanted = openings(prefix)
    by_key = {chain.key: chain for chain in chains}
    places = {place.key: base.hook for base in closed_chains(chains) for place in [_place(base, by_key)]}
    add: list[RuleInsertion] = []
    remove: list[tuple[ChainKey, int]] = []
    for chain in chains:
        ours = [rule for rule in chain.rules if rule.opening >= 0]
        hook = places.get(chain.key)
        if hook is None:
            remove += [(chain.key, rule.handle) for rule in ours]
            continue
        before = _insertion_index(chain)
        effective = chain.rules[: before if before is not None else len(chain.rules)]
        if [rule.opening for rule in ours] == [*range(len(wanted[hook]))] and set(ours) <= set(effective):
            continue
        remove += [(chain.key, rule.handle) for rule in ours]
        others = [rule for rule in chain.rules[before:] if rule.opening < 0] if before is not None else []
        at = others[0].handle if others else 0
        add += [RuleInsertion(chain.key, number, expressions, at) for number, expressions in enumerate(wanted[hook])]
    return add, remove


def chain_text(chain: OtherChain) -> str:
    family, table, name = chain.key
    return f"table {_FAMILIES.get(family, family)} {table}, chain {name}"


def _place(base: OtherChain, chains: dict[ChainKey, OtherChain]) -> OtherChain:
    """Returns the chain for our rules. With ufw, that is the one after the user's rules and before its logging."""
    family, table, _ = base.key
    for name in _UFW[base.hook]:
        enabled = (family, table, name.replace("after", "user")) in chains  # a disabled ufw leaves unused chains
        if enabled and (family, table, name) in chains:
            return chains[family, table, name]
    return base


def _insertion_index(chain: OtherChain) -> int | None:
    """Returns the index of the first rule that ours must precede, or None to append them."""
    if chain.key[1] == FIREWALLD:
        return next((number for number, rule in enumerate(chain.rules) if rule.opening < 0), None)
    return next((number for number, rule in enumerate(chain.rules) if rule.final), None)
