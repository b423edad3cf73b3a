"""Implements `port-forward`, which forwards local TCP ports to a task, with one gRPC stream per connection."""

from __future__ import annotations

import argparse
import contextlib
import selectors
import socket
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass

from cli.commands.tasks.exec import find_task
from cli.connection import connect
from cli.targets import resolve
from connection.cluster import Cluster
from connection.failure import EXIT_USAGE, CommandFailed
from connection.transport.call_errors import refusal_code
from proto import hands_pb2
from proto.accounts_api_pb2 import CheckAccessRequest
from proto.rules.addresses import host_port_text
from proto.rules.metadata import MISSING_RIGHT, REVOKED

CONNECTIONS_MAX = 128  # concurrent connections; further ones wait
CHUNK_BYTES = 64 << 10
_BACKLOG = 64
_POLL_SECONDS = 0.5


@dataclass(frozen=True)
class PortMapping:
    """Maps a local port to a task's port. A `local` of 0 selects any free port."""

    local: int
    remote: int

    @classmethod
    def read(cls, text: str) -> PortMapping:
        local, colon, remote = text.partition(":")
        numbers = (local or "0", remote) if colon else (local, local)
        are_ports = all(number.isascii() and number.isdigit() and int(number) < 1 << 16 for number in numbers)
        if not are_ports or not int(numbers[1]):
            raise CommandFailed("port-forward", f"{text!r} is not LOCAL:REMOTE, two TCP ports", EXIT_USAGE)
        return cls(int(numbers[0]), int(numbers[1]))


def port_forward(options: argparse.Namespace) -> int:
    ports = [PortMapping.read(text) for text in options.ports]
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(contextlib.closing(connect(options)))
        operation = f"forward to {options.target}"
        options.target = resolve(cluster, operation, options.target)
        _require_access(cluster, operation, find_task(cluster, options.target, operation).meta.id)
        selector = stack.enter_context(selectors.DefaultSelector())
        for port in ports:
            listener = stack.enter_context(_listen(options.address, port))
            selector.register(listener, selectors.EVENT_READ, port)
            host, number = listener.getsockname()[:2]
            local_address = host_port_text(host, number)
            print(f"Forwarding {local_address} -> {options.target} port {port.remote}", flush=True)
        connections = stack.enter_context(contextlib.closing(_Connections(cluster, options.target)))
        while connections.refusal is None:
            for key, _ in selector.select(_POLL_SECONDS):
                assert isinstance(key.fileobj, socket.socket)
                with contextlib.suppress(ConnectionError):  # the client disconnected before it was accepted
                    connections.take(key.fileobj.accept()[0], key.data)
        raise connections.refusal


def _require_access(cluster: Cluster, operation: str, task_id: str) -> None:
    """Checks the caller's access up front, since otherwise a refusal would show only at the first connection."""
    request = CheckAccessRequest(action="Forward", tenant=cluster.tenant, object=task_id)
    try:
        reply = cluster.read(operation).CheckAccess(request)
    except CommandFailed:  # an older Fairway version has no access checks
        return
    if not reply.allowed:
        raise CommandFailed(operation, reply.reason)


def _listen(address: str, port: PortMapping) -> socket.socket:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        return socket.create_server((address, port.local), family=family, backlog=_BACKLOG)
    except OSError as error:
        raise CommandFailed(f"listen on {address} port {port.local}", f"{error.strerror or error}") from error


class _Connections:
    """Serves each connection in its own thread. gRPC uses a second thread to read from the client."""

    def __init__(self, cluster: Cluster, target: str) -> None:
        self._cluster = cluster
        self._target = target
        self._slots = threading.BoundedSemaphore(CONNECTIONS_MAX)
        self._lock = threading.Lock()
        self._clients: set[socket.socket] = set()
        self.refusal: CommandFailed | None = None  # set when all later connections would be refused too

    def take(self, client: socket.socket, port: PortMapping) -> None:
        self._slots.acquire()
        with self._lock:
            self._clients.add(client)
        threading.Thread(target=self._serve, args=(client, port), daemon=True).start()

    def close(self) -> None:
        with self._lock:
            for client in self._clients:
                _shut_down(client)

    def _serve(self, client: socket.socket, port: PortMapping) -> None:
        operation = f"forward to {self._target} port {port.remote}"
        inputs = _inputs(client, hands_pb2.ForwardStart(target=self._target, port=port.remote))
        try:
            with (
                self._cluster.for_thread() as cluster,  # this connection fails over to the next host if needed
                contextlib.closing(cluster.stream(operation, lambda control: control.Forward(inputs))) as replies,
            ):
                for reply in replies:
                    if reply.end:
                        client.shutdown(socket.SHUT_WR)
                    else:
                        client.sendall(reply.data)
        except CommandFailed as failure:
            if refusal_code(failure.__cause__) in (REVOKED, MISSING_RIGHT):
                self.refusal = failure
            else:
                print(f"fairway: {failure}", file=sys.stderr, flush=True)
        except OSError:
            pass  # the client has hung up
        finally:
            _shut_down(client)  # wakes the thread that reads from the socket
            with self._lock:
                self._clients.discard(client)
                client.close()
            self._slots.release()


def _inputs(client: socket.socket, start: hands_pb2.ForwardStart) -> Iterator[hands_pb2.ForwardInput]:
    """Yields the client's data. Omits `end` if the connection breaks, which closes the task's side immediately."""
    yield hands_pb2.ForwardInput(start=start)
    try:
        while data := client.recv(CHUNK_BYTES):
            yield hands_pb2.ForwardInput(data=data)
    except OSError:
        return
    yield hands_pb2.ForwardInput(end=True)


def _shut_down(client: socket.socket) -> None:
    with contextlib.suppress(OSError):
        client.shutdown(socket.SHUT_RDWR)
