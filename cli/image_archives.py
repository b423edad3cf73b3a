"""Sends an image archive to the cluster."""

from __future__ import annotations

from collections.abc import Iterator

from cli.connection import Cluster
from cli.failure import CommandFailed
from proto import control_pb2

LOAD_SECONDS_MAX = 3600.0


def load(
    cluster: Cluster, operation: str, reading: str, chunks: Iterator[bytes], first: control_pb2.LoadImageRequest
) -> control_pb2.LoadImageReply:
    """`chunks`: the archive, whose iterator may raise CommandFailed, or OSError: `reading` begins the message of that.
    `first`: what the first message has besides data."""
    messages = _Messages(chunks, reading, first)
    try:
        return cluster.call(operation, lambda control: control.LoadImage(iter(messages), timeout=LOAD_SECONDS_MAX))
    except CommandFailed:
        if messages.failure is not None:
            raise messages.failure from None
        raise


class _Messages:
    """The archive as messages. gRPC pulls them in a thread of its own and swallows what that raises, so a
    failure to read is kept in `failure`."""

    def __init__(self, chunks: Iterator[bytes], reading: str, first: control_pb2.LoadImageRequest) -> None:
        self._chunks = chunks
        self._reading = reading
        self._first = first
        self.failure: CommandFailed | None = None

    def __iter__(self) -> Iterator[control_pb2.LoadImageRequest]:
        message: control_pb2.LoadImageRequest | None = self._first
        try:
            for data in self._chunks:
                yield control_pb2.LoadImageRequest(data=data) if message is None else _with_data(message, data)
                message = None
        except CommandFailed as failure:
            self.failure = failure
            raise
        except OSError as error:
            self.failure = CommandFailed(self._reading, error.strerror or str(error))
            raise


def _with_data(first: control_pb2.LoadImageRequest, data: bytes) -> control_pb2.LoadImageRequest:
    message = control_pb2.LoadImageRequest(data=data)
    message.MergeFrom(first)
    return message
