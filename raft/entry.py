"""Encodes the commands in log entries: transactions, membership changes and no-ops.

An entry is PySyncObj's tuple (command, index, term). A command's first byte is its kind. The numbers are PySyncObj's,
because it writes a new leader's no-op itself.
"""

from __future__ import annotations

from collections.abc import Sequence

from google.protobuf.message import DecodeError

from proto import raft_pb2, store_pb2
from raft.errors import MemberFault
from raft.settings import Peer

Entry = tuple[bytes, int, int]

TRANSACTION = 0
NO_OP = 1
MEMBERSHIP = 2
_TRANSACTION_BYTE = bytes([TRANSACTION])
_MEMBERSHIP_BYTE = bytes([MEMBERSHIP])

# Every log begins with this no-op, so that the logs of all members agree on their first entry.
FIRST_ENTRY: Entry = (bytes([NO_OP]), 1, 0)


def transaction_command(transaction: store_pb2.Transaction) -> bytes:
    """Returns the command that carries a transaction."""
    return _TRANSACTION_BYTE + transaction.SerializeToString()


def membership_command(voters: Sequence[Peer]) -> bytes:
    """Returns the command that makes `voters` the whole membership."""
    return _MEMBERSHIP_BYTE + membership_message(voters).SerializeToString(deterministic=True)


def membership_message(voters: Sequence[Peer]) -> raft_pb2.RaftMembership:
    """Returns the voters, in order of their ids, as a message."""
    return raft_pb2.RaftMembership(
        voters=[
            raft_pb2.RaftVoter(node_id=voter.node_id, address=voter.address, port=voter.port, log_id=voter.log_id)
            for voter in sorted(voters, key=lambda voter: voter.node_id)
        ]
    )


def peers_of(membership: raft_pb2.RaftMembership) -> tuple[Peer, ...]:
    """Returns the voters of a membership message."""
    return tuple(Peer(voter.node_id, voter.address, voter.port, voter.log_id) for voter in membership.voters)


def membership_of(command: bytes) -> tuple[Peer, ...] | None:
    """Returns the voters that a command sets, or None for another kind. Raises MemberFault if it is unreadable."""
    if command[:1] != _MEMBERSHIP_BYTE:
        return None
    try:
        return peers_of(raft_pb2.RaftMembership.FromString(command[1:]))
    except DecodeError as error:
        raise MemberFault(f"a membership entry of the log cannot be read: {error}") from error
