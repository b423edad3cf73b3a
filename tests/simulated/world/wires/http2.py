"""What both sides of simulated gRPC share: a connection with its keepalive, flow control, statuses and certificates."""

from __future__ import annotations

import functools
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

import grpc
from cryptography import x509

from daemon.node.identity.certificates import validity_unix_ms
from proto.formats.authorities import issuer_among
from tests.simulated.world.wires.tcp import End

WINDOW_BYTES = 1 << 20  # of one call in one direction; gRPC's varies from 64 KiB to a few MiB
MESSAGE_BYTES_MAX_DEFAULT = 4 << 20
_FRAME_BYTES = 5

Options = Mapping[str, Any]  # gRPC's channel arguments


def seconds_of(options: Options, name: str, default_s: float) -> float:
    return options[name] / 1000 if name in options else default_s


@dataclass(frozen=True)
class Status:
    code: grpc.StatusCode
    details: str = ""
    trailers: tuple[tuple[str, str], ...] = ()


OK = Status(grpc.StatusCode.OK)


def too_large(data: bytes, options: Options) -> Status | None:
    """Of a received message."""
    bytes_max = options.get("grpc.max_receive_message_length", MESSAGE_BYTES_MAX_DEFAULT)
    if len(data) <= bytes_max:
        return None
    return Status(grpc.StatusCode.RESOURCE_EXHAUSTED, f"Received message larger than max ({len(data)} vs. {bytes_max})")


@dataclass(frozen=True)
class Credentials:
    ca_pem: bytes  # one CA or several
    certificate_pem: bytes

    def accepts(self, other: Credentials, now_unix_ms: int, name: str | None = None) -> bool:
        """As a TLS handshake does. `name`: that a client expects of the server."""
        issued, (from_ms, until_ms), names = _examined(other.certificate_pem, self.ca_pem)
        return issued and from_ms <= now_unix_ms <= until_ms and (name is None or name in names)


@functools.lru_cache(256)
def _examined(certificate_pem: bytes, ca_pem: bytes) -> tuple[bool, tuple[int, int], list[str]]:
    certificate = x509.load_pem_x509_certificate(certificate_pem)
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    if issuer_among(certificate, x509.load_pem_x509_certificates(ca_pem)) is None:
        return False, (0, 0), []
    return True, validity_unix_ms(certificate), names.get_values_for_type(x509.DNSName)


class Flow:
    """The messages of one call in one direction. The sender has room while the reader keeps up."""

    def __init__(self, reader: End, on_room: Callable[[], object]) -> None:
        self.arrived: deque[bytes] = deque()
        self._reader, self._on_room = reader, on_room
        self._unread_bytes = 0  # as the sender knows
        self._read_bytes = 0  # of which the sender is not yet told

    @property
    def has_room(self) -> bool:
        return self._unread_bytes < WINDOW_BYTES

    def count(self, data: bytes) -> None:
        self._unread_bytes += len(data) + _FRAME_BYTES

    def take(self) -> bytes:
        data = self.arrived.popleft()
        self._read_bytes += len(data) + _FRAME_BYTES
        if self._read_bytes >= WINDOW_BYTES // 2:
            self._reader.send(partial(self._widen, self._read_bytes))
            self._read_bytes = 0
        return data

    def _widen(self, size_bytes: int) -> None:
        self._unread_bytes -= size_bytes
        self._on_room()


class Connection:
    """One side of an HTTP/2 connection. `calls`: those under way; each has a method `lose(reason)`."""

    def __init__(self, end: End, options: Options, on_lost: Callable[[str], object]) -> None:
        self.end = end
        self.calls: dict[Any, None] = {}
        self._on_lost = on_lost
        self._ping_s = seconds_of(options, "grpc.keepalive_time_ms", 0.0)
        self._pong_s_max = seconds_of(options, "grpc.keepalive_timeout_ms", 20.0)
        self._pings_when_idle = bool(options.get("grpc.keepalive_permit_without_calls"))
        self._pong_due = False
        end.on_lost = self._lost

    def keep_alive(self) -> None:
        """From the end of the handshake on."""
        if self._ping_s and self.end.address is not None:
            self.end.timeout_s = self._pong_s_max  # gRPC sets TCP_USER_TIMEOUT to it
            self.end.owner.later(self._ping_s, self._ping)

    def close(self, reason: str) -> None:
        if self.end.open:
            self.end.close()
            self._lost(reason)

    def _ping(self) -> None:
        end = self.end
        if not end.open:
            return
        left_s = end.heard_s + self._ping_s - end.owner.simulation.now_s
        if left_s > 0.001:
            end.owner.later(left_s, self._ping)
        elif not self.calls and not self._pings_when_idle:
            end.owner.later(self._ping_s, self._ping)
        else:
            self._pong_due = True
            end.send(partial(end.peer.send, self._pong))
            end.owner.later(self._pong_s_max, self._check)

    def _pong(self) -> None:
        self._pong_due = False

    def _check(self) -> None:
        if self._pong_due:
            self.close("ping timeout")
        else:
            self._ping()

    def _lost(self, reason: str) -> None:
        self._on_lost(reason)
        for call in list(self.calls):
            call.lose(reason)
