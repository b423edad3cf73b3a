"""Connects an SSH tunnel on Windows, where a socket cannot be a program's stdio and gRPC has no Unix sockets."""

from __future__ import annotations

import base64
import contextlib
import hmac
import os
import socket
import subprocess
import threading
from typing import IO

CHUNK_BYTES = 1 << 17
REQUEST_BYTES_MAX = 4096
REQUEST_SECONDS_MAX = 5.0
_NEW_PROCESS_GROUP = getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0)  # keeps Ctrl-C from reaching ssh


def start(command: list[str], ssh_socket: socket.socket, errors: IO[bytes]) -> subprocess.Popen[bytes]:
    """Runs a program whose input and output are copied from and to `ssh_socket`."""
    pipe = subprocess.PIPE
    process = subprocess.Popen(
        command, bufsize=0, stdin=pipe, stdout=pipe, stderr=errors, creationflags=_NEW_PROCESS_GROUP
    )
    input_socket = ssh_socket.dup()
    output_socket = ssh_socket.dup()

    def send() -> None:
        assert process.stdin is not None
        with contextlib.suppress(OSError), input_socket, process.stdin:
            while view := memoryview(input_socket.recv(CHUNK_BYTES)):
                while view:
                    view = view[process.stdin.write(view) :]

    def receive() -> None:
        assert process.stdout is not None
        with output_socket, process.stdout, contextlib.suppress(OSError):
            while data := process.stdout.read(CHUNK_BYTES):
                output_socket.sendall(data)
            output_socket.shutdown(socket.SHUT_WR)

    for copy in (send, receive):
        threading.Thread(target=copy, daemon=True).start()
    return process


class Gate:
    """Listens on loopback as an HTTP proxy for gRPC. It requires a password, since other users can connect too."""

    def __init__(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        credentials = f"fairway:{os.urandom(16).hex()}"
        self._expected_authorization = b"Basic " + base64.b64encode(credentials.encode())
        self.proxy = f"http://{credentials}@127.0.0.1:{self.listener.getsockname()[1]}"

    def accept(self) -> socket.socket:
        """Returns the first connection that sends the password. Raises OSError when the listener is closed."""
        while True:
            connection = self.listener.accept()[0]
            with contextlib.suppress(OSError):
                if self._has_password(connection):
                    connection.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                    connection.settimeout(None)
                    self.listener.close()
                    return connection
            connection.close()

    def _has_password(self, connection: socket.socket) -> bool:
        connection.settimeout(REQUEST_SECONDS_MAX)
        request = b""
        while b"\r\n\r\n" not in request and (data := connection.recv(REQUEST_BYTES_MAX - len(request))):
            request += data
        values = (line.partition(b":")[2].strip() for line in request.splitlines())
        return any(hmac.compare_digest(value, self._expected_authorization) for value in values)
