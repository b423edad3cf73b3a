"""Sends one DNS query to one server: over UDP from a fresh port, or over TCP if UDP does not suffice."""

from __future__ import annotations

import logging
import random
import struct

import trio

from net.dns import messages as message
from net.dns import responses
from net.dns.responses import MalformedMessage, Response
from net.dns.upstream_health import ServerHealth

log = logging.getLogger(__name__)

PORT = 53
_random = random.SystemRandom()


async def exchange(
    server: str, question: bytes, *, dnssec_ok: bool, unchecked: bool, health: ServerHealth
) -> Response | None:
    """Returns the server's response, or None if TCP yields no valid one. Has no timeout. Raises OSError.

    `unchecked` sets the Checking Disabled (CD) flag.
    """
    flags = message.CHECKING_DISABLED if unchecked else 0
    sent_question = mixed_case(question) if health.repeats_case(server) else question
    identifier = _random.randrange(65536)
    packet = message.query_of(
        identifier, sent_question, udp_bytes_max=message.UDP_BYTES_OURS, dnssec_ok=dnssec_ok, flags=flags
    )
    response, same_case = await _query_udp(server, packet, identifier, sent_question)
    if response.code in (message.FORMAT_ERROR, message.NOT_IMPLEMENTED):
        # This is how servers without EDNS reject it (RFC 6891, 7).
        packet = message.query_of(identifier, sent_question, flags=flags)
        response, same_case = await _query_udp(server, packet, identifier, sent_question)
    if response.truncated or not same_case:
        tcp_response = await _query_tcp(server, packet, identifier, sent_question)
        if tcp_response is not None and not same_case:
            health.changed_case(server)
        return tcp_response
    return response


def mixed_case(question: bytes) -> bytes:
    """Randomizes the question's letter case, which a forger then has to guess (draft-vixie-dnsext-dns0x20)."""
    bits = _random.getrandbits(8 * len(question))
    mixed = bytearray(question)
    for position in range(len(question) - 4):
        letter = mixed[position]
        if bits >> position & 1 and (0x41 <= letter <= 0x5A or 0x61 <= letter <= 0x7A):
            mixed[position] = letter ^ 0x20
    return bytes(mixed)


async def _query_udp(server: str, packet: bytes, identifier: int, question: bytes) -> tuple[Response, bool]:
    """Returns the first matching response, and whether it preserves the question's letter case."""
    family = trio.socket.AF_INET6 if ":" in server else trio.socket.AF_INET
    with trio.socket.socket(family, trio.socket.SOCK_DGRAM) as socket:
        await socket.connect((server, PORT))
        await socket.send(packet)
        while True:
            data: bytes = await socket.recv(message.MESSAGE_BYTES_MAX)
            if (response := _read(server, data, identifier, question)) is not None:
                return response, responses.same_case(data, question)


async def _query_tcp(server: str, packet: bytes, identifier: int, question: bytes) -> Response | None:
    async with await trio.open_tcp_stream(server, PORT) as stream:
        await stream.send_all(struct.pack(">H", len(packet)) + packet)
        received = bytearray()
        while len(received) < 2 or len(received) < 2 + int.from_bytes(received[:2], "big"):
            chunk = await stream.receive_some(16384)
            if not chunk:
                return None
            received += chunk
        data = bytes(received[2 : 2 + int.from_bytes(received[:2], "big")])
        return _read(server, data, identifier, question)


def _read(server: str, data: bytes, identifier: int, question: bytes) -> Response | None:
    try:
        return responses.read_response(data, identifier, question)
    except MalformedMessage as error:
        log.debug("name server %s: %s", server, error)
        return None
