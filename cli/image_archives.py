"""Sends an image archive to the cluster."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator

import grpc

from connection.cluster import Cluster
from connection.failure import EXIT_UNREACHABLE, CommandFailed
from proto import control_pb2

LOAD_SECONDS_MAX = 3600.0
ATTEMPTS_MAX = 3
PAUSE_SECONDS = 1.0

Archive = Callable[[], Iterator[bytes]]  # each call reads from the start; iterating may raise CommandFailed or OSError


def load(
    cluster: Cluster,
    operation: str,
    archive: Archive,
    first: control_pb2.LoadImageRequest,
    *,
    repeatable: bool = True,
    timeout_s: float = LOAD_SECONDS_MAX,
) -> control_pb2.LoadImageReply:
    """Uploads an archive. `first` is the first message without its data.

    The archive goes to the leader, so an election ends the call. A large image can itself cause one by stalling the
    leader's disk. Loading is idempotent, so the upload is retried if the archive can be read again (`repeatable`).
    """
    attempts_left = ATTEMPTS_MAX if repeatable else 1
    while True:
        attempts_left -= 1
        try:
            return _send(cluster, operation, _Messages(archive, operation, first), timeout_s)
        except CommandFailed as failure:
            was_cut_short = failure.exit_code == EXIT_UNREACHABLE and isinstance(failure.__cause__, grpc.RpcError)
            if not (was_cut_short and attempts_left):
                raise
        print("The cluster was unavailable during the upload; trying again.", file=sys.stderr)
        cluster.reconnect()
        time.sleep(PAUSE_SECONDS)


def _send(cluster: Cluster, operation: str, messages: _Messages, timeout_s: float) -> control_pb2.LoadImageReply:
    try:
        return cluster.call(operation, lambda control: control.LoadImage(iter(messages), timeout=timeout_s))
    except CommandFailed:
        if messages.failure is not None:
            raise messages.failure from None
        raise


class _Messages:
    """Turns an archive into request messages.

    gRPC iterates in its own thread and swallows exceptions, so a read error is saved in `failure`.
    """

    def __init__(self, archive: Archive, operation: str, first: control_pb2.LoadImageRequest) -> None:
        self._archive = archive
        self._operation = operation
        self._first_message = first
        self.failure: CommandFailed | None = None

    def __iter__(self) -> Iterator[control_pb2.LoadImageRequest]:
        message: control_pb2.LoadImageRequest | None = self._first_message
        try:
            for data in self._archive():
                yield control_pb2.LoadImageRequest(data=data) if message is None else _with_data(message, data)
                message = None
        except CommandFailed as failure:
            self.failure = failure
            raise
        except OSError as error:
            self.failure = CommandFailed(self._operation, f"cannot read it: {error.strerror or error}")
            raise


def _with_data(first: control_pb2.LoadImageRequest, data: bytes) -> control_pb2.LoadImageRequest:
    message = control_pb2.LoadImageRequest(data=data)
    message.MergeFrom(first)
    return message
