"""Suggests corrections for mistyped commands. Pure."""

from __future__ import annotations

from collections.abc import Iterable

# These commands are never suggested.
DANGEROUS = frozenset({"abort", "down", "init", "join", "kill", "prune", "recover", "restore", "revoke", "rm", "set"})


def close_matches(typed: str, candidates: Iterable[str]) -> list[str]:
    """Returns the candidates that differ by one letter or by a swap of two adjacent letters.

    A looser match would be unsafe: "uncordon" would suggest its opposite, "cordon".
    """
    return [word for word in candidates if word not in DANGEROUS and _differs_by_one_edit(typed, word)]


def _differs_by_one_edit(typed: str, word: str) -> bool:
    if len(typed) > len(word):
        return any(typed[:index] + typed[index + 1 :] == word for index in range(len(typed)))
    if len(typed) < len(word):
        return _differs_by_one_edit(word, typed)
    differences = [index for index, (left, right) in enumerate(zip(typed, word, strict=True)) if left != right]
    if len(differences) == 2:
        first, second = differences
        return second == first + 1 and typed[first] == word[second] and typed[second] == word[first]
    return len(differences) == 1
