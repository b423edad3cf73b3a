"""Measures uploads over a high-latency link. It delays packets, so the windows of both TCP and HTTP/2 count."""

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
_NEAR = "192.0.2.1"
_FAR = "192.0.2.2"
# linux/if_tun.h
_TUNSETIFF = 0x400454CA
_TUN_WITHOUT_HEADER = 0x1001


def upload_rates(client: Path, host: Path, runs: int, folder: Path) -> dict[str, list[float]]:
    """Returns the upload rates in MB/s by HTTP version. `client` and `host` are network namespaces."""
    with (file := folder / "upload").open("wb") as opened:
        opened.truncate(UPLOAD_BYTES)
    curl = ["nsenter", f"--net={client}", "curl", "-fsSk", "--noproxy", "*", "--connect-to", f"::{_NEAR}:"]
    curl += ["-HExpect:", "-T", str(file), "-o", os.devnull, "-w", "%{http_version} %{size_upload} %{speed_upload}"]
    found: dict[str, list[float]] = {"2": [], "1.1": []}
    with _slow_link(client, host):
        for _ in range(runs):
            for version, rates in found.items():
                output = output_of([*curl, f"--http{version}", f"https://{SECURE_NAME}{UPLOAD_PATH}"], "curl").split()
                if output[:2] != [version, str(UPLOAD_BYTES)]:
                    raise LabError(f"the upload with HTTP/{version} gave {' '.join(output)}")
                rates.append(float(output[2]) / 1e6)
    return found


@contextlib.contextmanager
def _slow_link(client: Path, host: Path) -> Iterator[None]:
    """Links two namespaces through TUN devices and a thread that delays packets, since not every kernel has netem."""
    with _device(client, _FAR, _NEAR) as far, _device(host, _NEAR, _FAR) as near:
        done = threading.Event()
        carrier = threading.Thread(target=_carry, args=[{far: near, near: far}, done])
        carrier.start()
        try:
            yield
        finally:
            done.set()
            carrier.join()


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


def _carry(other_end: dict[int, int], done: threading.Event) -> None:
    under_way: deque[tuple[float, int, bytes]] = deque()  # TCP's window bounds it
    while not done.is_set():
        wait_s = max(0, under_way[0][0] - time.monotonic()) if under_way else 0.1
        for device in select.select(list(other_end), [], [], wait_s)[0]:
            under_way.append((time.monotonic() + ROUND_TRIP_MS / 2000, other_end[device], os.read(device, 1 << 16)))
        while under_way and under_way[0][0] <= time.monotonic():
            os.write(*under_way.popleft()[1:])
