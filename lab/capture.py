"""Captures the IPv4 packets that pass between the sites of a lab (a test cluster on one machine)."""

from __future__ import annotations

import contextlib
import socket
import struct
import threading
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from lab import system_calls
from lab.layout import LabError
from lab.processes import ProcessIdentity
from proto.process.packet_filter import accept_only

CAPTURED_BYTES_MAX = 512 << 20
_BUFFER_BYTES = 64 << 20
_READ_TIMEOUT_SECONDS = 0.05
_ETH_P_IP = 0x0800
_SO_RCVBUFFORCE = 33
_SOL_PACKET = 263
_PACKET_STATISTICS = 6
_PROTOCOLS = {1: "icmp", 6: "tcp", 17: "udp"}


@dataclass(frozen=True)
class Packet:
    site: str  # the originating site
    source: str  # after NAT
    destination: str
    protocol: str  # "tcp", "udp", "icmp", "fragment" (any fragment but the first), or the protocol's number
    source_port: int
    destination_port: int
    payload: bytes  # what follows the TCP or UDP header, or the IP header for other protocols


def parse(site: str, data: bytes) -> Packet:
    """Parses an IPv4 packet."""
    body = data[(data[0] & 0xF) * 4 :]
    later_fragment = int.from_bytes(data[6:8]) & 0x1FFF
    protocol = "fragment" if later_fragment else _PROTOCOLS.get(data[9], str(data[9]))
    ports = (0, 0)
    if protocol in ("tcp", "udp"):
        ports = struct.unpack_from("!HH", body)
        body = body[(body[12] >> 4) * 4 if protocol == "tcp" else 8 :]
    return Packet(site, socket.inet_ntoa(data[12:16]), socket.inet_ntoa(data[16:20]), protocol, *ports, body)


@contextlib.contextmanager
def capture(internet: ProcessIdentity, links: Mapping[str, str]) -> Iterator[list[Packet]]:
    """Yields a list that fills with the packets seen on the simulated internet between the sites.

    `internet` is the process that holds its network namespace, and `links` maps the network devices there to site
    names. Raises LabError if the kernel dropped any packet.
    """
    packets: list[Packet] = []
    stop = threading.Event()

    def read(tap: socket.socket) -> None:
        size = 0
        while size < CAPTURED_BYTES_MAX:
            try:
                data, (device, *_) = tap.recvfrom(1 << 17)
            except TimeoutError:
                if stop.is_set():
                    return
                continue
            if device in links:
                packets.append(parse(links[device], data))
                size += len(data)
        raise LabError(f"a capture holds at most {CAPTURED_BYTES_MAX >> 20} MiB")

    with ThreadPoolExecutor(1) as thread, thread.submit(_open_tap, internet).result() as tap:
        reader_future = thread.submit(read, tap)
        try:
            yield packets
        finally:
            _stop_capturing(tap)
            stop.set()
            reader_future.exception()  # waits for the reader to finish
        reader_future.result()
        _, missed = struct.unpack("II", tap.getsockopt(_SOL_PACKET, _PACKET_STATISTICS, 8))
        if missed:
            raise LabError(f"the capture missed {missed} packets")


def _open_tap(internet: ProcessIdentity) -> socket.socket:
    system_calls.enter_network(internet.pid)
    tap = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ETH_P_IP))
    tap.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
    tap.settimeout(_READ_TIMEOUT_SECONDS)
    return tap


def _stop_capturing(tap: socket.socket) -> None:
    """Filters out all further packets, so that the reader can drain the queue."""
    accept_only(tap, (), size_bytes=0)
