"""Encodes and decodes the DNS messages that a local name server needs (RFC 1035, 6891). Pure.

Anything malformed raises `MalformedMessage`; no input makes it loop or grow: compression pointers are
followed only where they lead backwards, and counts are bounded by the length of the message.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Sequence
from dataclasses import dataclass

TYPE_A = 1
TYPE_SOA = 6
TYPE_PTR = 12
TYPE_AAAA = 28
TYPE_SRV = 33
TYPE_OPT = 41

TYPE_META_FIRST = 249  # types from here on (TKEY, TSIG, zone transfers, ANY) are not record data
TYPE_ANY = 255
CLASS_IN = 1
NO_ERROR, FORMAT_ERROR, SERVER_FAILURE, NAME_ERROR, NOT_IMPLEMENTED, REFUSED = range(6)
BAD_VERSION = 16  # unsupported EDNS version (RFC 6891, 6.1.3)
MESSAGE_BYTES_MAX = 65535
UDP_BYTES_DEFAULT = 512
UDP_BYTES_OURS = 1232  # fits every path without fragments (RFC 9715)

HEADER = struct.Struct(">HHHHHH")
RECORD = struct.Struct(">HHIH")  # type, class, TTL in seconds, bytes of data
RESPONSE = 0x8000
AUTHORITATIVE = 0x0400
TRUNCATED = 0x0200

RECURSION_DESIRED = 0x0100
RECURSION_AVAILABLE = 0x0080
AUTHENTIC_DATA = 0x0020
CHECKING_DISABLED = 0x0010
OPCODE_MASK = 0x7800
DNSSEC_OK = 0x8000  # in the TTL of the OPT record
THE_QUESTION = b"\xc0\x0c"  # a compression pointer to the name in the question
_NAME_BYTES_MAX = 255
_LABELS_MAX = 128


class MalformedMessage(ValueError):
    """Signals that the bytes are not a valid DNS message."""


@dataclass(frozen=True, slots=True)
class Query:
    """Holds a parsed query. `name` is in lower case, without a trailing dot."""

    identifier: int
    flags: int
    name: str
    kind: int
    record_class: int
    question: bytes  # as received, including letter case
    edns: bool
    udp_bytes_max: int  # the largest UDP answer that the client accepts
    dnssec_ok: bool = False
    edns_version: int = 0

    @property
    def standard(self) -> bool:
        return not self.flags & OPCODE_MASK


@dataclass(frozen=True, slots=True)
class Record:
    kind: int
    data: bytes
    ttl_seconds: int
    owner: bytes = THE_QUESTION  # in wire format


def read_query(data: bytes) -> Query:
    """Parses a query. Raises MalformedMessage unless it has exactly one question (RFC 9619)."""
    if len(data) < 12:
        raise MalformedMessage("shorter than a header")
    identifier, flags, questions, answers, authorities, additionals = HEADER.unpack_from(data)
    if flags & RESPONSE:
        raise MalformedMessage("a response, not a query")
    if questions != 1:
        raise MalformedMessage(f"{questions} questions instead of one")
    name, offset = read_name(data, 12)
    if offset + 4 > len(data):
        raise MalformedMessage("ends within the question")
    kind, record_class = struct.unpack_from(">HH", data, offset)
    question = data[12 : offset + 4]
    offset += 4
    if not answers + authorities + additionals:
        return Query(identifier, flags, name, kind, record_class, question, False, UDP_BYTES_DEFAULT)
    option: tuple[int, int] | None = None
    for _ in range(answers + authorities + additionals):
        if offset >= len(data):
            raise MalformedMessage("fewer records than the header says")
        offset, record_kind, size, ttl = skip_record(data, offset)
        if record_kind == TYPE_OPT:
            if option is not None:
                raise MalformedMessage("two OPT records")
            option = size, ttl
    if option is None:
        return Query(identifier, flags, name, kind, record_class, question, False, UDP_BYTES_DEFAULT)
    size = max(UDP_BYTES_DEFAULT, min(option[0], UDP_BYTES_OURS))
    dnssec_ok = bool(option[1] & DNSSEC_OK)
    version = option[1] >> 16 & 0xFF
    return Query(identifier, flags, name, kind, record_class, question, True, size, dnssec_ok, version)


def write_query(
    identifier: int, name: str, kind: int, *, udp_bytes_max: int = 0, dnssec_ok: bool = False, flags: int = 0
) -> bytes:
    """Encodes a recursive query, with EDNS if `udp_bytes_max` is given. Raises ValueError for an invalid name."""
    question = write_name(name) + struct.pack(">HH", kind, CLASS_IN)
    return query_of(identifier, question, udp_bytes_max=udp_bytes_max, dnssec_ok=dnssec_ok, flags=flags)


def query_of(
    identifier: int, question: bytes, *, udp_bytes_max: int = 0, dnssec_ok: bool = False, flags: int = 0
) -> bytes:
    """Builds a recursive query from an encoded question."""
    header = HEADER.pack(identifier, RECURSION_DESIRED | flags, 1, 0, 0, int(bool(udp_bytes_max)))
    return header + question + (option_record(udp_bytes_max, dnssec_ok) if udp_bytes_max else b"")


def option_record(udp_bytes_max: int, dnssec_ok: bool, code: int = 0) -> bytes:
    """Encodes an EDNS version 0 OPT record, which carries the upper bits of the response code `code`."""
    return b"\0" + RECORD.pack(TYPE_OPT, udp_bytes_max, code >> 4 << 24 | (DNSSEC_OK if dnssec_ok else 0), 0)


def write_response(
    query: Query,
    code: int,
    answers: Sequence[Record] = (),
    authority: Sequence[Record] = (),
    additional: Sequence[Record] = (),
    *,
    authoritative: bool = True,
) -> bytes:
    """Encodes a response, with EDNS if the query had it (RFC 6891, 6.1.1)."""
    flags = RESPONSE | RECURSION_AVAILABLE | (query.flags & (RECURSION_DESIRED | CHECKING_DISABLED | OPCODE_MASK))
    if authoritative:
        flags |= AUTHORITATIVE
    records = b"".join(
        record.owner + RECORD.pack(record.kind, CLASS_IN, record.ttl_seconds, len(record.data)) + record.data
        for record in (*answers, *authority, *additional)
    )
    option = option_record(UDP_BYTES_OURS, query.dnssec_ok, code) if query.edns else b""
    header = HEADER.pack(
        query.identifier,
        flags | (code & 0x0F),
        1,
        len(answers),
        len(authority),
        len(additional) + int(query.edns),
    )
    return header + query.question + records + option


def write_error(data: bytes, code: int) -> bytes | None:
    """Encodes an error for a malformed query. Returns None if `data` lacks a header or is a response."""
    if len(data) < 12:
        return None
    identifier, flags = struct.unpack_from(">HH", data)
    if flags & RESPONSE:
        return None
    return HEADER.pack(identifier, RESPONSE | (flags & (OPCODE_MASK | RECURSION_DESIRED)) | code, 0, 0, 0, 0)


def truncated(query: Query, answer: bytes = b"", bytes_max: int = 0) -> bytes:
    """Builds a truncated response, which tells the client to retry over TCP.

    It includes the records of `answer` that fit in `bytes_max`. Some resolvers (musl before 1.2.4) never retry, and
    take an empty answer to mean that the name has no addresses.
    """
    response = bytearray(write_response(query, NO_ERROR, authoritative=False))
    if answer:
        option = bytes(response[12 + len(query.question) :])
        count, end = _records_within(answer, 12 + len(query.question), bytes_max - len(option))
        response = bytearray(answer[:end] + option)
        struct.pack_into(">HHH", response, 6, count, 0, int(query.edns))
    response[2] |= TRUNCATED >> 8
    return bytes(response)


def _records_within(answer: bytes, start: int, end_max: int) -> tuple[int, int]:
    """Returns how many answer records end by `end_max`, and the offset after the last of them."""
    count = 0
    end = start
    while count < struct.unpack_from(">H", answer, 6)[0]:
        next_offset = skip_record(answer, end)[0]
        if next_offset > end_max:
            break
        count = count + 1
        end = next_offset
    return count, end


def response_code(data: bytes) -> int:
    return data[3] & 0x0F


def address_record(address: str, ttl_seconds: int = 0, owner: bytes = THE_QUESTION) -> Record:
    """Returns an A or AAAA record, depending on the address."""
    if ":" in address:
        return Record(TYPE_AAAA, socket.inet_pton(socket.AF_INET6, address), ttl_seconds, owner)
    return Record(TYPE_A, socket.inet_aton(address), ttl_seconds, owner)


def service_record(target: str, port: int, ttl_seconds: int) -> Record:
    """Returns an SRV record with priority 0, weight 0 and an uncompressed target (RFC 2782)."""
    return Record(TYPE_SRV, struct.pack(">HHH", 0, 0, port) + write_name(target), ttl_seconds)


def authority_record(zone: str, ttl_seconds: int, owner: bytes | None = None) -> Record:
    """Returns a zone's SOA record. Its TTL and MINIMUM say how long negative answers are cached (RFC 2308, 3)."""
    server = write_name(zone)
    mailbox = write_name(f"hostmaster.{zone}" if zone else "")
    data = server + mailbox + struct.pack(">IIIII", 1, 3600, 600, 86400, ttl_seconds)
    return Record(TYPE_SOA, data, ttl_seconds, server if owner is None else owner)


def write_name(name: str) -> bytes:
    """Encodes a name. Raises ValueError if a label is empty or too long, or the name is too long."""
    parts = []
    relative = name.rstrip(".")
    if relative:
        for label in relative.split("."):
            raw = label.encode("ascii", "replace")
            if not 1 <= len(raw) <= 63:
                raise ValueError(f"{name!r} has a label of {len(raw)} bytes; 1 to 63 are possible")
            parts.append(bytes([len(raw)]) + raw)
    encoded = b"".join(parts) + b"\0"
    if len(encoded) > _NAME_BYTES_MAX:
        raise ValueError(f"{name!r} is longer than {_NAME_BYTES_MAX} bytes")
    return encoded


def read_name(data: bytes, offset: int) -> tuple[str, int]:
    """Returns the name at `offset` in lower case, and where it ends. A dot within a label is written `\\.`."""
    labels: list[str] = []
    end = -1
    size = 1
    limit = offset
    while True:
        if offset >= len(data):
            raise MalformedMessage("ends within a name")
        length = data[offset]
        if length == 0:
            return ".".join(labels), offset + 1 if end < 0 else end
        if length & 0xC0 == 0xC0:
            if offset + 2 > len(data):
                raise MalformedMessage("ends within a pointer")
            target = (length & 0x3F) << 8 | data[offset + 1]
            end = offset + 2 if end < 0 else end
            if target >= limit:
                raise MalformedMessage("a name that points forwards")
            offset = limit = target
            continue
        size += 1 + length
        if length > 63 or offset + 1 + length > len(data) or len(labels) >= _LABELS_MAX or size > _NAME_BYTES_MAX:
            raise MalformedMessage("a label or a name that is too long")
        label = data[offset + 1 : offset + 1 + length].lower().decode("latin-1")
        labels.append(label.replace(".", "\\.") if "." in label else label)
        offset += 1 + length


def skip_name(data: bytes, offset: int) -> int:
    """Returns the offset after the name at `offset`, without following pointers."""
    size = len(data)
    while offset < size:
        length = data[offset]
        if length == 0:
            return offset + 1
        if length & 0xC0 == 0xC0:
            if offset + 2 > size:
                break
            return offset + 2
        if length > 63:
            raise MalformedMessage("a label that is too long")
        offset += 1 + length
    raise MalformedMessage("ends within a name")


def skip_record(data: bytes, offset: int) -> tuple[int, int, int, int]:
    """Returns the end offset, type, class and TTL of the record at `offset`."""
    offset = skip_name(data, offset)
    if offset + 10 > len(data):
        raise MalformedMessage("ends within a record")
    kind, record_class, ttl, length = RECORD.unpack_from(data, offset)
    if offset + 10 + length > len(data):
        raise MalformedMessage("a record that is longer than the message")
    return offset + 10 + length, kind, record_class, ttl
