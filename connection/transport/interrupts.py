"""Keeps Ctrl-C from making a command hang in gRPC.

An interrupt can leave a call half started: no thread reads its reply, or its lock is never released. Closing or freeing
that channel would wait for the call forever. So the channel stays open until `cli.main.program` ends the process.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import grpc

_INTERRUPTED_CHANNELS: set[grpc.Channel] = set()


@contextlib.contextmanager
def interruptible(channel: grpc.Channel) -> Iterator[grpc.Channel]:
    """Records a Ctrl-C during calls on the channel, so that `close_channel` leaves it open."""
    try:
        yield channel
    except KeyboardInterrupt:
        _INTERRUPTED_CHANNELS.add(channel)
        raise


def close_channel(channel: grpc.Channel) -> None:
    """Closes the channel, unless a call on it was interrupted."""
    if channel not in _INTERRUPTED_CHANNELS:
        channel.close()
