"""Measures uploads over a high-latency link, so that the flow control windows of both TCP and HTTP/2 matter."""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import struct
import threading
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path

from bench.ingress.peers import SECURE_NAME, UPLOAD_PATH
from bench.programs import output_of
from lab.layout import LabError
from net.netlink.namespaces import within_namespace

ROUND_TRIP_MS = 100
UPLOAD_BYTES = 64 << 20
PACKET_BYTES_MAX = 9000
_HOST_ADDRESS = "192.0.2.1"
_CLIENT_ADDRESS = "192.0.2.2"
# linux/if_tun.h
_TUNSETIFF = 0x400454CA
_TUN_WITHOUT_HEADER = 0x1001


def upload_rates(client: Path, host: Path, runs: int, folder: Path) -> dict[str, list[float]]:
    """Returns the upload rates in MB/s by HTTP version. `client` and `host` are network namespaces."""
    file = folder / "upload"
    with file.open("wb") as stream:
        stream.truncate(UPLOAD_BYTES)
    curl = ["nsenter", f"--net={client}", "curl", "-fsSk", "--noproxy", "*", "--connect-to", f"::{_HOST_ADDRESS}:"]
    curl += ["-HExpect:", "-T", str(file), "-o", os.devnull, "-w", "%{http_version} %{size_upload} %{speed_upload}"]
    rates_by_version: dict[str, list[float]] = {"2": [], "1.1": []}
    with _slow_link(client, host):
        for _ in range(runs):
            for version, rates in rates_by_version.items():
                output = output_of([*curl, f"--http{version}", f"https://{SECURE_NAME}{UPLOAD_PATH}"], "curl").split()
                if output[:2] != [version, str(UPLOAD_BYTES)]:
                    raise LabError(f"the upload with HTTP/{version} gave {' '.join(output)}")
                rates.append(float(output[2]) / 1e6)
    return rates_by_version


@contextlib.contextmanager
def _slow_link(client: Path, host: Path) -> Iterator[None]:
    """Links two namespaces through TUN devices and a thread that delays packets, since not every kernel has netem."""
    with (
        _device(client, _CLIENT_ADDRESS, _HOST_ADDRESS) as client_device,
        _device(host, _HOST_ADDRESS, _CLIENT_ADDRESS) as host_device,
    ):
        done = threading.Event()
        relay = threading.Thread(
            target=_relay_packets, args=[{client_device: host_device, host_device: client_device}, done]
        )
        relay.start()
        try:
            yield
        finally:
            done.set()
            relay.join()


@contextlib.contextmanager
def _device(network: Path, address: str, peer: str) -> Iterator[int]:
    descriptor = within_namespace(network, lambda: os.open("/dev/net/tun", os.O_RDWR))
    try:
        fcntl.ioctl(descriptor, _TUNSETIFF, struct.pack("16sH22x", b"slow", _TUN_WITHOUT_HEADER))
        for step in (f"address add {address} peer {peer}", f"link set up mtu {PACKET_BYTES_MAX} txqueuelen 10000"):
            output_of(["nsenter", f"--net={network}", "ip", *step.split(), "dev", "slow"], "ip")
        yield descriptor
    finally:
        os.close(descriptor)


def _relay_packets(other_end: dict[int, int], done: threading.Event) -> None:
    in_flight: deque[tuple[float, int, bytes]] = deque()  # (due time, device, packet); bounded by TCP's window
    while not done.is_set():
        wait_s = max(0, in_flight[0][0] - time.monotonic()) if in_flight else 0.1
        for device in select.select(list(other_end), [], [], wait_s)[0]:
            in_flight.append((time.monotonic() + ROUND_TRIP_MS / 2000, other_end[device], os.read(device, 1 << 16)))
        while in_flight and in_flight[0][0] <= time.monotonic():
            os.write(*in_flight.popleft()[1:])
