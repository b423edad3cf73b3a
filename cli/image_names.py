"""Expands short image names by Docker's rules."""

from __future__ import annotations


def whole_names(text: str) -> frozenset[str]:
    """Returns the full image names that `text` may refer to."""
    if "@" not in text and ":" not in text.rpartition("/")[2]:
        text += ":latest"
    return frozenset({text, f"docker.io/{text}", f"docker.io/library/{text}"})
