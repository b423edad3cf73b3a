"""The one way in which a request is refused: a kind for programs, a sentence for people."""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Iterator

from spec.problems import Path


class Kind(enum.Enum):
    """Why a request was refused; `daemon/node/rpc/errors.py` maps each to a gRPC status."""

    INVALID = "invalid"  # the request itself is wrong
    NOT_FOUND = "not found"
    CONFLICT = "conflict"  # a name, port or address is taken, or something changed meanwhile
    NOT_POSSIBLE = "not possible"  # right, but not in the state that the cluster is in
    DENIED = "denied"  # who asks may not
    UNAVAILABLE = "unavailable"  # no majority, no leader, or a host does not answer: try again
    EXHAUSTED = "exhausted"  # a pool, a disk or a quota is full


class Refused(Exception):
    """A request that changed nothing; `message` says what was asked, what is wrong and what to do."""

    def __init__(self, message: str, kind: Kind = Kind.INVALID, code: str = "") -> None:
        """`code`: where a program has to tell this refusal from others of its kind."""
        super().__init__(message)
        self.message = message
        self.kind = kind
        self.code = code
        self.path: Path = ()  # of the key in a Compose file that it is about; the client knows file and line


@contextlib.contextmanager
def about(path: Path) -> Iterator[None]:
    """Gives a path to the refusals in the block that have none."""
    try:
        yield
    except Refused as refused:
        refused.path = refused.path or path
        raise


class NotLeading(Refused):
    """This host does not lead, or no majority confirms that it does: the next leader may be asked instead."""

    def __init__(self, message: str) -> None:
        super().__init__(message, Kind.UNAVAILABLE)
