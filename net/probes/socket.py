"""Sends UDP echo probes to other hosts, and answers theirs.

The responder listens on all addresses, so that both the underlay and the overlay can be probed, and replies from the
probed address. It answers only the cluster's hosts, at most ANSWERS_PER_SECOND_MAX times a second.

The same socket carries "notes": short messages between daemons, such as heartbeats.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import ipaddress
import logging
import os
import socket as plain_socket
import struct
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from pathlib import Path

import trio

from net.model import PROBE_PORT, Encryption
from net.probes import frame as frames
from proto.process.backoff import Backoff

log = logging.getLogger(__name__)

PROBE_SECONDS_MAX = 1.0
PROBES_OPEN_MAX = 256
ANSWERS_PER_SECOND_MAX = 2_000
# WireGuard's default ports are in the ephemeral range, so probes must avoid them.
_WIREGUARD_PORTS = (Encryption().port, Encryption().port + 1)
_ADDRESSES_KEPT_MAX = 256
_NOTE_COST = 0.25  # a note counts this much towards the rate limit, since the leader gets one from every host
_DATAGRAMS_PER_WAKE_MAX = 64
_REQUESTS_PER_WAKE_MAX = 512
# Waking up costs several times as much as an answer, so at a high rate requests are batched.
_BATCHING_PER_SECOND_MIN = 30
_BATCHING_SECONDS = 0.08
_RECEIVE_BUFFER_BYTES = 4 << 20  # one heartbeat from each of 5,000 hosts
_RETRY_SECONDS_FIRST = 0.5
_RETRY_SECONDS_MAX = 30.0

# linux/in.h and linux/in6.h; Python's socket module names few of them.
_IP_PKTINFO = 8
_IPV6_RECVPKTINFO = 49
_IPV6_PKTINFO = 50
_IP_MTU_DISCOVER = 10
_IPV6_MTU_DISCOVER = 23
_DISCOVER_DONT = 0  # never set Don't Fragment
_DISCOVER_PROBE = 3  # always set Don't Fragment, whatever path MTU the kernel knows
_IPV6_DONTFRAG = 62
_SO_RCVBUFFORCE = 33
_INFO_4 = struct.Struct("=I4s4s")
_INFO_6 = struct.Struct("=16sI")

_UNREACHABLE = (
    errno.EMSGSIZE,
    errno.ENETUNREACH,
    errno.EHOSTUNREACH,
    errno.ENETDOWN,
    errno.EACCES,
    errno.EPERM,
    errno.EINVAL,
    errno.EADDRNOTAVAIL,
    errno.ECONNREFUSED,
    errno.ENOBUFS,
    errno.EAGAIN,
    errno.ENOKEY,
    errno.EDESTADDRREQ,
)

OnNote = Callable[[bytes], bytes | None]


@dataclass(slots=True)
class _PendingProbe:
    """Tracks a probe that waits for its answer."""

    address: str
    sent_s: float
    answered: trio.Event = field(default_factory=trio.Event)
    rtt_seconds: float | None = None
    content: bytes | None = None


class ProbeSocket:
    """Sends and answers a host's probes. `may_ask` returns the addresses to answer: those of the cluster's hosts.

    `on_note` receives what another host sends with `tell`, and returns the reply or None.
    """

    def __init__(
        self, may_ask: Callable[[], Collection[str]], port: int = PROBE_PORT, on_note: OnNote | None = None
    ) -> None:
        self.answered_count = 0
        self.refused_count = 0  # requests from unknown addresses or over the rate limit
        self._on_note: OnNote = on_note or (lambda _: None)
        self._note_count = 0
        self._may_ask = may_ask
        self._port = port
        self._pending: dict[bytes, _PendingProbe] = {}
        self._senders: dict[tuple[int, bool], plain_socket.socket] = {}
        self._probe_slots = trio.Semaphore(PROBES_OPEN_MAX)
        self._tokens = float(ANSWERS_PER_SECOND_MAX)
        self._refilled_at_s = time.monotonic()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Answers probes and receives replies until cancelled. `probe` works only while this runs."""
        async with contextlib.AsyncExitStack() as stack, trio.open_nursery() as nursery:
            for family in _families():
                for dont_fragment in (False, True):
                    sender = stack.enter_context(_asker(family, dont_fragment))
                    self._senders[family, dont_fragment] = sender
                    nursery.start_soon(self._receive_answers, sender)
                await nursery.start(self._respond, family)
            task_status.started()

    async def probe(
        self,
        address: str,
        size_bytes: int = frames.FRAME_BYTES_MIN,
        dont_fragment: bool = False,
        timeout_seconds: float = PROBE_SECONDS_MAX,
    ) -> float | None:
        """Returns the round-trip time in seconds, or None on a timeout or if the packet cannot be sent.

        `size_bytes` is the UDP payload, at least 24. Headers add 28 bytes over IPv4 and 48 over IPv6. With
        `dont_fragment`, routers do not fragment the packet, and one above the interface's MTU is not sent.
        """
        nonce = os.urandom(frames.NONCE_BYTES)
        async with self._probe_slots:
            result = await self._exchange(
                address, nonce, frames.request(nonce, size_bytes), dont_fragment, timeout_seconds
            )
        return result.rtt_seconds

    async def tell(self, address: str, content: bytes, timeout_seconds: float) -> bytes | None:
        """Sends a note, and returns the reply of that host's `on_note` or None. Neither is authenticated."""
        nonce = os.urandom(frames.NONCE_BYTES)
        try:
            return (await self._exchange(address, nonce, frames.note(nonce, content), False, timeout_seconds)).content
        except (OSError, ValueError):
            return None

    async def _exchange(
        self, address: str, nonce: bytes, data: bytes, dont_fragment: bool, timeout_seconds: float
    ) -> _PendingProbe:
        pending = _PendingProbe(_canonical_address(address), time.monotonic())
        sender = self._senders.get((plain_socket.AF_INET6 if ":" in address else plain_socket.AF_INET, dont_fragment))
        if sender is None:
            return pending
        self._pending[nonce] = pending
        try:
            sender.sendto(data, (address, self._port))
            with trio.move_on_after(timeout_seconds):
                await pending.answered.wait()
        except OSError as error:
            if error.errno not in _UNREACHABLE:
                raise
        finally:
            del self._pending[nonce]
        return pending

    async def _receive_answers(self, sender: plain_socket.socket) -> None:
        while True:
            await trio.lowlevel.wait_readable(sender)
            for _ in range(_DATAGRAMS_PER_WAKE_MAX):
                try:
                    data, source = sender.recvfrom(frames.NOTE_BYTES_MAX)
                except OSError:
                    break  # nothing is left, or an ICMP error for an earlier probe, which will time out
                frame = frames.read(data)
                pending = self._pending.get(frame.nonce) if frame is not None and frame.kind == frames.ANSWER else None
                if pending is not None and source[1] == self._port and _canonical_address(source[0]) == pending.address:
                    pending.rtt_seconds = time.monotonic() - pending.sent_s
                    pending.content = data[frames.FRAME_BYTES_MIN :]
                    pending.answered.set()

    async def _respond(self, family: int, task_status: trio.TaskStatus[None]) -> None:
        backoff = Backoff(_RETRY_SECONDS_FIRST, _RETRY_SECONDS_MAX)
        started = False
        while True:
            try:
                with _responder_socket(family, self._port) as responder:
                    backoff.reset()
                    if not started:
                        started = True
                        task_status.started()
                    await self._answer_all(responder)
            except OSError as error:
                log.warning("answer probes at UDP port %d: %s; next try in %.1f s", self._port, error, backoff.delay)
            if not started:  # sending probes still works
                started = True
                task_status.started()
            await trio.sleep(backoff.next())

    async def _answer_all(self, responder: plain_socket.socket) -> None:
        window_start_s = time.monotonic()
        window_start_count = self._note_count
        batching = False
        while True:
            if batching:
                await trio.sleep(_BATCHING_SECONDS)
            else:
                await trio.lowlevel.wait_readable(responder)
            self._answer_queued_requests(responder)
            if (elapsed_s := time.monotonic() - window_start_s) >= 1:
                batching = self._note_count - window_start_count >= _BATCHING_PER_SECOND_MIN * elapsed_s
                window_start_s = window_start_s + elapsed_s
                window_start_count = self._note_count

    def _answer_queued_requests(self, responder: plain_socket.socket) -> None:
        """Answers a bounded number of pending requests without yielding to other tasks."""
        allowed_addresses = self._may_ask()
        for _ in range(_REQUESTS_PER_WAKE_MAX):
            try:
                data, ancillary, _, source = responder.recvmsg(frames.NOTE_BYTES_MAX, plain_socket.CMSG_SPACE(20))
            except BlockingIOError:
                return
            frame = frames.read(data)
            if frame is None or frame.kind == frames.ANSWER:
                continue
            is_note = frame.kind == frames.NOTE
            if (
                source[0] not in allowed_addresses and _canonical_address(source[0]) not in allowed_addresses
            ) or not self._allow(_NOTE_COST if is_note else 1):
                self.refused_count += 1
                continue
            self._note_count += is_note
            content = self._on_note(data[frames.FRAME_BYTES_MIN :]) if is_note else b""
            if content is None:
                continue
            from_address = _answer_from(ancillary)
            with contextlib.suppress(OSError):  # the return path is down; the sender will time out
                responder.sendmsg([frames.answer(frame.nonce, content)], from_address, 0, source)
                self.answered_count += 1

    def _allow(self, cost: float) -> bool:
        """Takes `cost` from a token bucket that holds one second's worth. Returns False if too little is left."""
        now_s = time.monotonic()
        new_tokens = (now_s - self._refilled_at_s) * ANSWERS_PER_SECOND_MAX
        self._tokens = min(self._tokens + new_tokens, float(ANSWERS_PER_SECOND_MAX))
        self._refilled_at_s = now_s
        if self._tokens < cost:
            return False
        self._tokens -= cost
        return True


def _families() -> list[int]:
    """Returns IPv4, and IPv6 unless the kernel lacks it or was booted with ipv6.disable=1."""
    if Path("/proc/net/if_inet6").exists():
        return [plain_socket.AF_INET, plain_socket.AF_INET6]
    return [plain_socket.AF_INET]


def _asker(family: int, dont_fragment: bool) -> plain_socket.socket:
    """Opens a socket that sends probes and receives their answers."""
    sender = plain_socket.socket(family, plain_socket.SOCK_DGRAM | plain_socket.SOCK_NONBLOCK)
    sender.setsockopt(plain_socket.SOL_SOCKET, _SO_RCVBUFFORCE, _RECEIVE_BUFFER_BYTES)
    discover = _DISCOVER_PROBE if dont_fragment else _DISCOVER_DONT
    if family == plain_socket.AF_INET:
        sender.setsockopt(plain_socket.IPPROTO_IP, _IP_MTU_DISCOVER, discover)
    else:
        sender.setsockopt(plain_socket.IPPROTO_IPV6, plain_socket.IPV6_V6ONLY, 1)
        sender.setsockopt(plain_socket.IPPROTO_IPV6, _IPV6_MTU_DISCOVER, discover)
        sender.setsockopt(plain_socket.IPPROTO_IPV6, _IPV6_DONTFRAG, int(dont_fragment))
    sender.bind(("", 0))
    if sender.getsockname()[1] in _WIREGUARD_PORTS:
        with sender:  # keep this port bound, so that the next socket gets another
            return _asker(family, dont_fragment)
    return sender


def _responder_socket(family: int, port: int) -> plain_socket.socket:
    responder = plain_socket.socket(family, plain_socket.SOCK_DGRAM | plain_socket.SOCK_NONBLOCK)
    try:
        responder.setsockopt(plain_socket.SOL_SOCKET, _SO_RCVBUFFORCE, _RECEIVE_BUFFER_BYTES)
        if family == plain_socket.AF_INET:
            responder.setsockopt(plain_socket.IPPROTO_IP, _IP_PKTINFO, 1)
            responder.bind(("", port))
        else:
            responder.setsockopt(plain_socket.IPPROTO_IPV6, plain_socket.IPV6_V6ONLY, 1)
            responder.setsockopt(plain_socket.IPPROTO_IPV6, _IPV6_RECVPKTINFO, 1)
            responder.bind(("", port))
    except OSError:
        responder.close()
        raise
    return responder


def _answer_from(ancillary: list[tuple[int, int, bytes]]) -> list[tuple[int, int, bytes]]:
    """Returns the control message that sends the answer from the probed address (ip(7), ipv6(7))."""
    for level, kind, data in ancillary:
        if (level, kind) == (plain_socket.IPPROTO_IP, _IP_PKTINFO):
            _, _, probed_address = _INFO_4.unpack(data[: _INFO_4.size])
            return [(level, kind, _INFO_4.pack(0, probed_address, bytes(4)))]
        if (level, kind) == (plain_socket.IPPROTO_IPV6, _IPV6_PKTINFO):
            probed_address, interface = _INFO_6.unpack(data[: _INFO_6.size])
            link_local = ipaddress.IPv6Address(probed_address).is_link_local
            return [(level, kind, _INFO_6.pack(probed_address, interface if link_local else 0))]
    return []


@functools.lru_cache(_ADDRESSES_KEPT_MAX)
def _canonical_address(address: str) -> str:
    """Returns the address in canonical form, without a link-local zone."""
    return str(ipaddress.ip_address(address.partition("%")[0]))
