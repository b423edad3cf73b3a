"""Which word was meant by one that was mistyped. Pure."""

from __future__ import annotations

from collections.abc import Iterable

# Never proposed for a word that only looks like them.
DANGEROUS = frozenset({"abort", "down", "init", "join", "kill", "prune", "recover", "restore", "revoke", "rm", "set"})


def meant(typed: str, known: Iterable[str]) -> list[str]:
    """Words that differ by one letter, or by two that are swapped. Nearer than that a guess is not: "uncordon" would
    lead to "cordon", its very opposite."""
    return [word for word in known if word not in DANGEROUS and _one_slip(typed, word)]


def _one_slip(typed: str, word: str) -> bool:
    if len(typed) > len(word):
        return any(typed[:place] + typed[place + 1 :] == word for place in range(len(typed)))
    if len(typed) < len(word):
        return _one_slip(word, typed)
    places = [place for place, (one, other) in enumerate(zip(typed, word, strict=True)) if one != other]
    if len(places) == 2:
        first, second = places
        return second == first + 1 and typed[first] == word[second] and typed[second] == word[first]
    return len(places) == 1
