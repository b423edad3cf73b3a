"""Expands short image names by Docker's rules."""

from __future__ import annotations


def full_names(text: str) -> frozenset[str]:
    """Returns the full image names that `text` may refer to."""
    text = with_tag(text)
    return frozenset({text, f"docker.io/{text}", f"docker.io/library/{text}"})


def with_tag(name: str) -> str:
    """Adds `:latest` to a name that has neither a tag nor a digest."""
    return name if "@" in name or ":" in name.rpartition("/")[2] else f"{name}:latest"
