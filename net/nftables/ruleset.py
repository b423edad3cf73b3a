"""Represents an nftables table as a value, and computes the difference between two. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import TypeAlias

from net.netlink.pyroute2 import nft

# An element's value: None in a set, bytes in a map, or the name of the chain to go to in a verdict map.
Data: TypeAlias = bytes | str | None
Elements: TypeAlias = Mapping[bytes, Data]

# nftables' type numbers for the fields of keys and data.
TYPE_INTEGER: int = nft.DATA_TYPE_INTEGER  # the result type of numgen and jhash
TYPE_ADDRESS: int = nft.DATA_TYPE_IPADDR
TYPE_ADDRESS_IPV6: int = nft.DATA_TYPE_IP6ADDR
TYPE_MAC: int = nft.DATA_TYPE_ETHERADDR
TYPE_PROTOCOL: int = nft.DATA_TYPE_INET_PROTOCOL
TYPE_PORT: int = nft.DATA_TYPE_INET_SERVICE
TYPE_MARK: int = nft.DATA_TYPE_MARK
VERDICT_TYPE = 0xFFFFFF00  # the data type of a verdict map (NFT_DATA_VERDICT)
_FIELD_BITS = 6


def concatenation(*types: int) -> int:
    """Returns nftables' type number for a key of several fields, with six bits per field."""
    number = 0
    for field_type in types:
        number = (number << _FIELD_BITS) | field_type
    return number


def fields(number: int) -> tuple[int, ...]:
    """Splits a concatenated type number into the types of its fields."""
    types: list[int] = []
    while number:
        types.insert(0, number & (1 << _FIELD_BITS) - 1)
        number >>= _FIELD_BITS
    return tuple(types)


@dataclass(frozen=True)
class SetShape:
    """Describes a set's key and data types. Each field of a concatenation takes a multiple of 4 bytes."""

    key_type: int
    key_bytes: int
    data_type: int = 0
    data_bytes: int = 0
    goes_to_chains: bool = False
    has_twin: bool = field(default=False, compare=False)  # whether it has an IPv6 copy (twins.py)

    @property
    def is_map(self) -> bool:
        return self.goes_to_chains or bool(self.data_bytes)


@dataclass(frozen=True)
class Hook:
    kind: str  # "filter" or "nat"
    number: int
    priority: int


PREROUTING, INPUT, FORWARD, OUTPUT, POSTROUTING = range(5)


@dataclass(frozen=True)
class Rule:
    comment: str
    expressions: bytes

    @cached_property
    def tagged_comment(self) -> str:
        """Returns the comment with a digest of the rule, so that dumped rules can be compared without decoding."""
        digest = hashlib.sha256(self.expressions).hexdigest()[:8]
        return f"{self.comment} [{digest}]"


@dataclass(frozen=True)
class Chain:
    rules: tuple[Rule, ...]
    hook: Hook | None = None


@dataclass
class Ruleset:
    """Holds the whole table. An element's data is replaced, never mutated."""

    chains: dict[str, Chain] = field(default_factory=dict)
    sets: dict[str, SetShape] = field(default_factory=dict)
    elements: dict[str, dict[bytes, Data]] = field(default_factory=dict)
    counters: set[str] = field(default_factory=set)  # by name; rules refer to them


@dataclass(frozen=True)
class ObservedRuleset:
    """Holds a dump of the table. A missing table appears as an empty one."""

    rules: Mapping[str, tuple[str, ...]]  # chain -> tagged comments
    elements: Mapping[str, Elements]  # set -> elements
    counters: frozenset[str] = frozenset()
    shapes: Mapping[str, SetShape] = field(default_factory=dict)  # set -> shape, if known
    hooks: Mapping[str, Hook | None] = field(default_factory=dict)  # chain -> hook, if known


@dataclass
class RulesetChange:
    """Lists the steps from one table to another. They are applied atomically, in the order of the fields."""

    rebuild_reasons: list[str] = field(default_factory=list)  # reasons to delete and recreate the whole table, if any
    new_sets: dict[str, SetShape] = field(default_factory=dict)
    new_counters: list[str] = field(default_factory=list)
    new_chains: dict[str, Chain] = field(default_factory=dict)
    removed_elements: dict[str, dict[bytes, Data]] = field(default_factory=dict)
    new_elements: dict[str, dict[bytes, Data]] = field(default_factory=dict)
    rewritten_chains: dict[str, Chain] = field(default_factory=dict)
    # Chains to remove, which are flushed before their sets are removed.
    emptied_chains: list[str] = field(default_factory=list)
    removed_sets: list[str] = field(default_factory=list)  # removed before the chains that their elements refer to
    removed_chains: list[str] = field(default_factory=list)
    removed_counters: list[str] = field(default_factory=list)

    def __bool__(self) -> bool:
        return any(vars(self).values())

    def describe(self) -> list[str]:
        """Describes the change for the log."""
        if self.rebuild_reasons:
            return [f"{reason}: the table is made anew" for reason in self.rebuild_reasons]
        descriptions = self.broken()
        descriptions += [f"{len(items)} surplus elements in {name}" for name, items in self.removed_elements.items()]
        descriptions += [f"{len(items)} missing elements in {name}" for name, items in self.new_elements.items()]
        descriptions += [f"surplus chain {name}" for name in self.removed_chains]
        descriptions += [f"surplus set {name}" for name in self.removed_sets]
        descriptions += [f"missing counter {name}" for name in self.new_counters]
        descriptions += [f"surplus counter {name}" for name in self.removed_counters]
        return descriptions

    def broken(self) -> list[str]:
        """Describes only the missing or altered chains and sets."""
        if self.rebuild_reasons:
            return []
        descriptions = [f"missing set {name}" for name in self.new_sets]
        descriptions += [f"missing chain {name}" for name in self.new_chains]
        return descriptions + [f"other rules in chain {name}" for name in self.rewritten_chains]


def changed_elements(old: Elements, new: Elements) -> tuple[dict[bytes, Data], dict[bytes, Data]]:
    """Returns the elements to remove and those to add. One whose data changed is in both."""
    missing = object()
    removed = {key: data for key, data in old.items() if new.get(key, missing) != data}
    added = {key: data for key, data in new.items() if old.get(key, missing) != data}
    return removed, added


def repair(observed: ObservedRuleset, desired: Ruleset) -> RulesetChange:
    """Returns the change that turns a dumped table into the desired one.

    The kernel cannot change a set's shape or a chain's hook. If another fairwayd version or an administrator left a
    different one, the table is recreated in the same transaction.
    """
    mismatches = [
        f"{kind} {name} is another one"
        for kind, observed_values, wanted in (
            ("set", observed.shapes, desired.sets),
            ("chain", observed.hooks, {name: chain.hook for name, chain in desired.chains.items()}),
        )
        for name, value in wanted.items()
        if observed_values.get(name, value) != value
    ]
    if mismatches:
        change = repair(ObservedRuleset({}, {}), desired)
        change.rebuild_reasons = mismatches
        return change
    change = RulesetChange()
    for name, shape in desired.sets.items():
        if name not in observed.elements:
            change.new_sets[name] = shape
        removed, added = changed_elements(observed.elements.get(name, {}), desired.elements.get(name, {}))
        if removed:
            change.removed_elements[name] = removed
        if added:
            change.new_elements[name] = added
    for name, chain in desired.chains.items():
        if name not in observed.rules:
            change.new_chains[name] = chain
        wanted = tuple(rule.tagged_comment for rule in chain.rules)
        if observed.rules.get(name, ()) != wanted:
            change.rewritten_chains[name] = chain
    change.removed_chains = [name for name in observed.rules if name not in desired.chains]
    change.emptied_chains = list(change.removed_chains)
    change.removed_sets = [name for name in observed.elements if name not in desired.sets]
    change.new_counters = sorted(desired.counters - observed.counters)
    change.removed_counters = sorted(observed.counters - desired.counters)
    return change
