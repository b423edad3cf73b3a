"""Validates upstream DNS responses, strips their EDNS record, and rewrites them for clients. Pure."""

from __future__ import annotations

import struct
from dataclasses import dataclass

from net.dns import messages as message
from net.dns.messages import MalformedMessage, Query

LIFETIME_SECONDS_MAX = 86_400
NEGATIVE_SECONDS_MAX = 900  # RFC 2308, 5 allows up to three hours
_TTL_MAX = 0x7FFFFFFF  # a greater one counts as 0 (RFC 2181, 8)


@dataclass(frozen=True, slots=True)
class Response:
    """Holds an upstream response without its question and EDNS record."""

    code: int  # including the upper bits from EDNS
    truncated: bool
    authentic: bool  # validated by the server (AD)
    counts: tuple[int, int, int]  # the numbers of answer, authority and additional records
    records: bytes
    ttls: tuple[tuple[int, int], ...]  # (offset in `records`, seconds)
    lifetime_seconds: int  # how long it may be cached; 0: not at all

    @property
    def size_bytes(self) -> int:
        return len(self.records) + 16 * len(self.ttls) + 200


def read_response(data: bytes, identifier: int, question: bytes) -> Response | None:
    """Parses a response. Returns None unless it matches `identifier` and `question`, ignoring letter case.

    Records after the EDNS record are dropped: removing it would mean rewriting them, and additional records are
    optional. Raises MalformedMessage.
    """
    if len(data) < 12 + len(question):
        return None
    response_id, flags, questions, answers, authorities, additionals = message.HEADER.unpack_from(data)
    if response_id != identifier or not flags & message.RESPONSE or flags & message.OPCODE_MASK or questions != 1:
        return None
    if data[12 : 12 + len(question)].lower() != question.lower():
        return None
    start = offset = 12 + len(question)
    ttls = []
    lowest_ttl = LIFETIME_SECONDS_MAX
    code = flags & 0x0F
    kept_additionals = 0
    end = -1
    has_soa = False  # a negative answer is cached only if it has an SOA record (RFC 2308, 5)
    for number in range(answers + authorities + additionals):
        record_start = offset
        name_end = message.skip_name(data, offset)
        offset, kind, _, ttl = message.skip_record(data, offset)
        if kind == message.TYPE_OPT:
            code |= ttl >> 24 << 4
            end = record_start if end < 0 else end
            continue
        if end >= 0:
            continue
        seconds = min(ttl if ttl <= _TTL_MAX else 0, LIFETIME_SECONDS_MAX)
        ttls.append((name_end + 4 - start, seconds))
        kept_additionals += number >= answers + authorities
        if kind == message.TYPE_SOA and answers <= number < answers + authorities:
            has_soa = True
            minimum = struct.unpack_from(">I", data, offset - 4)[0] if offset - name_end >= 14 else 0
            seconds = min(seconds, minimum, NEGATIVE_SECONDS_MAX)
        lowest_ttl = min(lowest_ttl, seconds)
    positive = answers and code == message.NO_ERROR
    if not (positive or (has_soa and code in (message.NO_ERROR, message.NAME_ERROR))):
        lowest_ttl = 0
    return Response(
        code,
        bool(flags & message.TRUNCATED),
        bool(flags & message.AUTHENTIC_DATA),
        (answers, authorities, kept_additionals),
        data[start : offset if end < 0 else end],
        tuple(ttls),
        0 if flags & message.TRUNCATED else lowest_ttl,
    )


def same_case(data: bytes, question: bytes) -> bool:
    """Returns whether a response preserves the question's letter case, which a forger would have to guess."""
    return data[12 : 12 + len(question)] == question


def write_answer(query: Query, response: Response, age_seconds: int = 0, ttl_seconds: int | None = None) -> bytes:
    """Encodes a response with the client's identifier and question, and with TTLs reduced by its age.

    For a stale answer, `ttl_seconds` replaces all TTLs (RFC 8767, 4).
    """
    records = response.records
    if (age_seconds or ttl_seconds is not None) and response.ttls:
        buffer = bytearray(records)
        for offset, seconds in response.ttls:
            new_ttl = max(0, seconds - age_seconds) if ttl_seconds is None else ttl_seconds
            struct.pack_into(">I", buffer, offset, new_ttl)
        records = bytes(buffer)
    flags = message.RESPONSE | message.RECURSION_AVAILABLE
    flags |= query.flags & (message.RECURSION_DESIRED | message.CHECKING_DISABLED)
    if response.authentic and (query.dnssec_ok or query.flags & message.AUTHENTIC_DATA):
        flags |= message.AUTHENTIC_DATA  # RFC 6840, 5.8
    option = b""
    if query.edns:
        option = message.option_record(message.UDP_BYTES_OURS, query.dnssec_ok, response.code)
    answers, authorities, additionals = response.counts
    counts = (1, answers, authorities, additionals + int(query.edns))
    header = message.HEADER.pack(query.identifier, flags | (response.code & 0x0F), *counts)
    return header + query.question + records + option


__all__ = ["MalformedMessage", "Response", "read_response", "same_case", "write_answer"]
