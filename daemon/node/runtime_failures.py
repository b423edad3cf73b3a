"""Converts failures of the container runtime to `Refused`, the error that the API reports."""

from __future__ import annotations

from daemon.node.errors import Kind, Refused
from runtime.errors import InvalidImage, InvalidRequest, NoSpace, NotFound, RuntimeFailure

_KINDS: dict[type[RuntimeFailure], Kind] = {
    NotFound: Kind.NOT_FOUND,
    NoSpace: Kind.EXHAUSTED,
    InvalidRequest: Kind.INVALID,
    InvalidImage: Kind.INVALID,
}


def as_refusal(error: RuntimeFailure) -> Refused:
    """Returns a refusal of the matching kind; never UNAVAILABLE, which means that the cluster does not answer."""
    kinds = (kind for failure, kind in _KINDS.items() if isinstance(error, failure))
    return Refused(str(error), next(kinds, Kind.NOT_POSSIBLE))
