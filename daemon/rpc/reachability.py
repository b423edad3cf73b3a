"""Asks whether the kernel of another host answers, whatever its daemon does."""

from __future__ import annotations

import errno
import ipaddress
import socket

import trio


async def answers(address: str, port: int, timeout_s: float) -> bool:
    """Whether a kernel at the IP address accepts or refuses a connection in time. The socket is asked for the outcome
    after the wait: an answer counts even if this process got no processor until then."""
    try:
        family = socket.AF_INET6 if ipaddress.ip_address(address).version == 6 else socket.AF_INET
        with socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as connection:
            code = connection.connect_ex((address, port))
            if code == errno.EINPROGRESS:
                with trio.move_on_after(timeout_s):
                    await trio.lowlevel.wait_writable(connection)
                code = connection.connect_ex((address, port))
    except (ValueError, OSError):
        return False
    return code in (0, errno.ECONNREFUSED, errno.ECONNRESET)
