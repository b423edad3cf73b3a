"""Encodes and decodes Raft messages as protobuf frames with a four-byte, big-endian length prefix.

`decode` returns only known messages: the sender can neither name a class nor run code. Numbers are bounded so that
later arithmetic cannot overflow their fields.

In the messages, `rehearsal` marks a Raft pre-vote. `round` is a sequence number of the leader, which replies echo.
`log_id` is a random number that identifies a member's log. `handed_over` marks an election that the leader asked for.
"""

from __future__ import annotations

import struct

from google.protobuf.message import DecodeError

from proto import raft_pb2
from proto.raft_pb2 import RaftFrame
from raft.messages import (
    Append,
    AppendReply,
    Message,
    SnapshotChunk,
    SnapshotReply,
    StaleTerm,
    TakeOver,
    Vote,
    VoteRequest,
)

HELLO_FORMAT = 1
NUMBER_MAX = 2**62  # the limit for terms, indexes, rounds and offsets
_LENGTH = struct.Struct(">I")
LENGTH_BYTES = _LENGTH.size


def framed(content: bytes) -> bytes:
    """Prefixes the content with its length."""
    return _LENGTH.pack(len(content)) + content


def length_of(prefix: bytes, frame_bytes_max: int) -> int:
    """Decodes a frame's length prefix. Raises ValueError if it is out of range."""
    (length,) = _LENGTH.unpack(prefix)
    if not 0 < length <= frame_bytes_max:
        raise ValueError(f"a frame of {length} bytes; 1 to {frame_bytes_max} are allowed")
    return int(length)


def encode_hello(port: int, address: str) -> bytes:
    """Encodes a connection's first frame, which says where the connecting member listens."""
    hello = raft_pb2.RaftHello(format=HELLO_FORMAT, port=port, address=address)
    return RaftFrame(hello=hello).SerializeToString()


def decode_hello(content: bytes) -> tuple[int, str]:
    """Returns the port and address in a hello frame. Raises ValueError for any other frame."""
    frame = _parse(content)
    if frame.WhichOneof("body") != "hello" or frame.hello.format != HELLO_FORMAT:
        raise ValueError("the connection does not begin with a greeting of a known format")
    if not 0 < frame.hello.port < 65536:
        raise ValueError(f"port {frame.hello.port} in a greeting")
    return frame.hello.port, frame.hello.address


def encode(message: Message) -> bytes:
    """Serialises a message, without the length prefix."""
    frame = RaftFrame(term=message.term)
    match message:
        case Append():
            append = frame.append
            append.previous_index = message.previous_index
            append.previous_term = message.previous_term
            append.commit_index = message.commit_index
            append.round = message.round
            entries = append.entries
            for command, index, term in message.entries:
                entries.add(index=index, term=term, command=command)
        case AppendReply():
            reply = frame.append_reply
            reply.next_index = message.next_index
            reply.success = message.success
            reply.reset = message.reset
            reply.round = message.round
            reply.log_id = message.log_id
        case VoteRequest():
            frame.vote_request.last_log_index = message.last_log_index
            frame.vote_request.last_log_term = message.last_log_term
            frame.vote_request.rehearsal = message.rehearsal
            frame.vote_request.handed_over = message.handed_over
            frame.vote_request.log_id = message.log_id
        case Vote():
            frame.vote.rehearsal = message.rehearsal
            frame.vote.SetInParent()
        case TakeOver():
            frame.take_over.SetInParent()
        case StaleTerm():
            frame.stale_term.SetInParent()
        case SnapshotChunk():
            chunk = frame.snapshot_chunk
            chunk.snapshot_index = message.snapshot_index
            chunk.snapshot_term = message.snapshot_term
            chunk.offset_bytes = message.offset_bytes
            chunk.data = message.data
            chunk.sha256 = message.sha256
            chunk.round = message.round
        case SnapshotReply():
            frame.snapshot_reply.snapshot_index = message.snapshot_index
            frame.snapshot_reply.offset_bytes = message.offset_bytes
            frame.snapshot_reply.round = message.round
            frame.snapshot_reply.log_id = message.log_id
    return frame.SerializeToString()


def decode(content: bytes) -> Message:
    """Parses a frame's content. Raises ValueError unless it is a valid message."""
    frame = _parse(content)
    term = _bounded(frame.term)
    match frame.WhichOneof("body"):
        case "append":
            return _append(term, frame.append)
        case "append_reply":
            reply = frame.append_reply
            return AppendReply(
                term,
                _bounded(reply.next_index),
                reply.success,
                reply.reset,
                _bounded(reply.round),
                _bounded(reply.log_id),
            )
        case "vote_request":
            request = frame.vote_request
            return VoteRequest(
                term,
                _bounded(request.last_log_index),
                _bounded(request.last_log_term),
                request.rehearsal,
                request.handed_over,
                _bounded(request.log_id),
            )
        case "vote":
            return Vote(term, frame.vote.rehearsal)
        case "take_over":
            return TakeOver(term)
        case "stale_term":
            return StaleTerm(term)
        case "snapshot_chunk":
            chunk = frame.snapshot_chunk
            return SnapshotChunk(
                term,
                _bounded(chunk.snapshot_index),
                _bounded(chunk.snapshot_term),
                _bounded(chunk.offset_bytes),
                chunk.data,
                chunk.sha256,
                _bounded(chunk.round),
            )
        case "snapshot_reply":
            snapshot_reply = frame.snapshot_reply
            return SnapshotReply(
                term,
                _bounded(snapshot_reply.snapshot_index),
                _bounded(snapshot_reply.offset_bytes),
                _bounded(snapshot_reply.round),
                _bounded(snapshot_reply.log_id),
            )
    raise ValueError("a frame without a known message")


def _append(term: int, append: raft_pb2.RaftAppend) -> Append:
    index = _bounded(append.previous_index)
    previous_term = _bounded(append.previous_term)
    entries = []
    for entry in append.entries:
        index += 1
        if entry.index != index or not previous_term <= entry.term <= term or not entry.command:
            raise ValueError(f"entry {entry.index} of term {entry.term} is out of place")
        previous_term = entry.term
        entries.append((entry.command, entry.index, entry.term))
    return Append(
        term,
        append.previous_index,
        append.previous_term,
        _bounded(append.commit_index),
        tuple(entries),
        _bounded(append.round),
    )


def _parse(content: bytes) -> RaftFrame:
    try:
        return RaftFrame.FromString(content)
    except DecodeError as error:
        raise ValueError(f"a frame that cannot be read: {error}") from error


def _bounded(number: int) -> int:
    if number > NUMBER_MAX:
        raise ValueError(f"number {number} in a frame is above {NUMBER_MAX}")
    return number
