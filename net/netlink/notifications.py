"""Receives netlink notifications. They serve only as hints to check the kernel again."""

from __future__ import annotations

import contextlib
import errno
import socket
from collections.abc import Iterator

import trio

from net.errors import KernelError
from net.netlink.socket import SO_RCVBUFFORCE

_DATAGRAMS_MAX = 1024  # per `read`; the rest follow after the next wait
_DATAGRAM_BYTES_MAX = 1 << 16
# Our own changes are reported too. An overflow counts as an outside change, and costs a full check.
_RECEIVE_BUFFER_BYTES = 8 << 20


class Notifications:
    """Receives notifications in the network namespace of the thread that creates it. Raises KernelError."""

    def __init__(self, protocol: int, groups: int, purpose: str) -> None:
        """Subscribes to the bitmask `groups` (`nl_groups` in netlink(7)). `purpose` appears in errors."""
        self._purpose = purpose
        kind = socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        try:
            self._socket = socket.socket(socket.AF_NETLINK, kind, protocol)
        except OSError as error:
            raise KernelError(purpose, error.errno or errno.EIO) from error
        with contextlib.suppress(PermissionError):  # not permitted in a user namespace
            self._socket.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, _RECEIVE_BUFFER_BYTES)
        try:
            self._socket.bind((0, groups))
        except OSError as error:
            self.close()
            raise KernelError(purpose, error.errno or errno.EIO) from error

    def close(self) -> None:
        self._socket.close()

    async def wait(self) -> None:
        """Waits until there is something to read."""
        await trio.lowlevel.wait_readable(self._socket)

    def read(self) -> Iterator[bytes | None]:
        """Yields the pending datagrams. None means that the kernel dropped some, so anything may have changed."""
        for _ in range(_DATAGRAMS_MAX):
            try:
                data = self._socket.recv(_DATAGRAM_BYTES_MAX)
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise KernelError(self._purpose, error.errno or errno.EIO) from error
                yield None
                continue
            yield data
