"""Wraps spec/references.py so that an invalid image name raises InvalidRequest."""

from __future__ import annotations

from runtime.errors import InvalidRequest
from spec import references
from spec.references import DEFAULT_REGISTRY, DEFAULT_TAG, with_digest

__all__ = ["DEFAULT_REGISTRY", "DEFAULT_TAG", "normalise_reference", "with_digest"]


def normalise_reference(text: str) -> str:
    """Expands "redis" to "docker.io/library/redis:latest". Raises InvalidRequest for an invalid name."""
    try:
        return references.normalise_reference(text)
    except ValueError as error:
        raise InvalidRequest(str(error)) from None
