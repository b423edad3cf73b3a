"""Edits the desired nftables table and records the changes. Pure.

A set's "twin" is its IPv6 copy. A group chain admits traffic to the tasks that are in the same networks.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from net.nftables import twins
from net.nftables.ruleset import TYPE_ADDRESS, Chain, Data, Ruleset, RulesetChange, SetShape, changed_elements

ADDRESSES = SetShape(TYPE_ADDRESS, 4, has_twin=True)
ElementsOfSets = Mapping[tuple[str, bytes], Data]


_POLICY_CHAINS = ("ingress_", "egress_", "policy_")


class Steps:
    """Applies edits to the desired table and collects them in a RulesetChange."""

    def __init__(self, ruleset: Ruleset, ipv6_prefix: bytes = b"", *, rebuild: bool = False) -> None:
        """Starts a change. Pass `rebuild` if the cluster's `ipv6_prefix` has changed."""
        self._ruleset = ruleset
        self._ipv6_prefix = ipv6_prefix
        self._rebuild = rebuild
        self._change = RulesetChange()

    def has_chain(self, name: str) -> bool:
        return name in self._ruleset.chains

    def has_set(self, name: str) -> bool:
        return name in self._ruleset.sets

    def remove_chains(self, names: Iterable[str]) -> None:
        for name in names:
            del self._ruleset.chains[name]
            self._change.emptied_chains.append(name)
            self._change.removed_chains.append(name)

    def chain(self, name: str, chain: Chain) -> None:
        """Creates or replaces a chain."""
        current = self._ruleset.chains.get(name)
        if current == chain:
            return
        if current is None:
            self._change.new_chains[name] = chain
        self._change.rewritten_chains[name] = chain
        self._ruleset.chains[name] = chain

    def whole_set(self, name: str, elements: dict[bytes, Data], shape: SetShape) -> None:
        """Replaces all elements of a set, and creates the set if needed."""
        if name not in self._ruleset.sets:
            self._change.new_sets[name] = shape
            self._ruleset.sets[name] = shape
        removed, added = changed_elements(self._ruleset.elements.get(name, {}), elements)
        if removed:
            self._change.removed_elements[name] = removed
        if added:
            self._change.new_elements[name] = added
        self._ruleset.elements[name] = elements

    def elements(self, removed: ElementsOfSets, added: ElementsOfSets) -> None:
        for (name, key), data in removed.items():
            self._ruleset.elements[name].pop(key, None)
            self._change.removed_elements.setdefault(name, {})[key] = data
        for (name, key), data in added.items():
            self._ruleset.elements[name][key] = data
            self._change.new_elements.setdefault(name, {})[key] = data

    def keep_only(self, groups: set[str], network_sets: set[str]) -> None:
        """Removes the group chains and network sets that are not listed, and creates missing network sets."""
        self.remove_chains([name for name in self._ruleset.chains if name.startswith("group_") and name not in groups])
        for name in self._sets_with_twins("net_"):
            if name not in network_sets:
                del self._ruleset.sets[name]
                self._ruleset.elements.pop(name, None)
                self._change.removed_sets.append(name)
        # A new group's rules refer to sets, which must exist first even if they are empty.
        for name in network_sets:
            if name not in self._ruleset.sets:
                self.whole_set(name, {}, ADDRESSES)

    def keep_policy_parts(self, chains: Collection[str], sets: set[str], counters: set[str]) -> None:
        """Removes the policy chains, sets and counters that are not listed, and creates missing counters."""
        self.remove_chains(
            [name for name in self._ruleset.chains if name.startswith(_POLICY_CHAINS) and name not in chains]
        )
        unused = [name for name in self._sets_with_twins("peers_") if name not in sets]
        for name in unused:
            del self._ruleset.sets[name]
            self._ruleset.elements.pop(name, None)
            self._change.removed_elements.pop(name, None)
            self._change.removed_sets.append(name)
        self._change.removed_counters += sorted(self._ruleset.counters - counters)
        self._change.new_counters += sorted(counters - self._ruleset.counters)
        self._ruleset.counters = set(counters)

    def fixed_set(self, name: str, elements: dict[bytes, Data]) -> None:
        """Replaces all elements of a permanent set."""
        self.whole_set(name, elements, self._ruleset.sets[name])

    def new_set(self, name: str) -> None:
        """Creates an empty address set unless one of that name exists."""
        if name not in self._ruleset.sets:
            self.whole_set(name, {}, ADDRESSES)

    def finish(self) -> RulesetChange:
        """Updates the IPv6 copies of the sets, and returns the collected change."""
        self._remove_twins()
        if self._rebuild:
            self._make_twins()
        elif self._ipv6_prefix:
            self._advance_twins()
        return self._change

    def _sets_with_twins(self, prefix: str) -> list[str]:
        """Returns the names of the sets that start with `prefix` and may have an IPv6 copy."""
        return [name for name, shape in self._ruleset.sets.items() if shape.has_twin and name.startswith(prefix)]

    def _remove_twins(self) -> None:
        for name in [name + twins.SUFFIX for name in self._change.removed_sets]:
            if self._ruleset.sets.pop(name, None) is not None:
                self._ruleset.elements.pop(name, None)
                self._change.removed_sets.append(name)

    def _make_twins(self) -> None:
        for name in self._sets_with_twins(""):
            shape = self._ruleset.sets[name]
            twin = name + twins.SUFFIX
            if self._ipv6_prefix:
                elements = twins.twin_elements(shape, self._ruleset.elements.get(name, {}), self._ipv6_prefix)
                self.whole_set(twin, elements, twins.twin_shape(shape))
            elif twin in self._ruleset.sets:
                self.whole_set(twin, {}, twins.twin_shape(shape))

    def _advance_twins(self) -> None:
        """Mirrors the changes of the IPv4 sets in their IPv6 copies."""
        removed = self._change.removed_elements
        added = self._change.new_elements
        twinned = [name for name, shape in self._change.new_sets.items() if shape.has_twin]
        for name in twinned:
            self.whole_set(name + twins.SUFFIX, {}, twins.twin_shape(self._ruleset.sets[name]))
        for name in {**removed, **added}:
            shape = self._ruleset.sets.get(name)
            twin = name + twins.SUFFIX
            if shape is None or not shape.has_twin:
                continue
            elements = self._ruleset.elements[twin]
            if name in removed:
                removed[twin] = twins.twin_elements(shape, removed[name], self._ipv6_prefix)
                for key in removed[twin]:
                    elements.pop(key, None)
            if name in added:
                added[twin] = twins.twin_elements(shape, added[name], self._ipv6_prefix)
                elements.update(added[twin])
