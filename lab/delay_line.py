"""Delays packets through a tun device, for kernels without netem.

`python -m lab.delay_line DEVICE SECONDS` makes the device in its network namespace, prints a line, and runs until it
is killed. Only the standard library is used.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

HELD_BYTES_MAX = 32 << 20  # further packets are dropped, as by a router with a full buffer
_PACKET_BYTES_MAX = 1 << 17
_BATCH_PACKETS_MAX = 64
# <linux/if_tun.h>. With a virtio header and offloads, a burst of TCP passes as one packet of up to 64 KiB.
_TUNSETIFF = 0x400454CA
_TUNSETOFFLOAD = 0x400454D0
_IFF_TUN = 0x1
_IFF_NO_PI = 0x1000
_IFF_VNET_HDR = 0x4000
_TUN_F_CSUM = 0x1
_TUN_F_TSO4 = 0x2


def _open(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _IFF_TUN | _IFF_NO_PI | _IFF_VNET_HDR))
    fcntl.ioctl(device, _TUNSETOFFLOAD, _TUN_F_CSUM | _TUN_F_TSO4)
    return device


def _serve(device: int, delay_seconds: float) -> None:
    queue: deque[tuple[float, bytes]] = deque()
    queued_bytes = 0
    while True:
        select.select([device], [], [], max(0.0, queue[0][0] - time.monotonic()) if queue else None)
        now = time.monotonic()
        with contextlib.suppress(BlockingIOError):
            for _ in range(_BATCH_PACKETS_MAX):
                packet = os.read(device, _PACKET_BYTES_MAX)
                if queued_bytes < HELD_BYTES_MAX:
                    queue.append((now + delay_seconds, packet))
                    queued_bytes += len(packet)
        while queue and queue[0][0] <= now:
            packet = queue.popleft()[1]
            queued_bytes -= len(packet)
            with contextlib.suppress(OSError):  # a packet that the kernel refuses is a lost packet
                os.write(device, packet)


if __name__ == "__main__":
    tun_device = _open(sys.argv[1])
    print("ready", flush=True)
    _serve(tun_device, float(sys.argv[2]))
