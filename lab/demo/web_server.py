"""Implements the shop's two services: `web` calls `api`, which counts visits in Redis.

Run it as `python3 web_server.py web|api`. It uses only the standard library, and finds other services by name.
"""

import contextlib
import http.client
import http.server
import json
import os
import signal
import socket
import socketserver
import sys
import threading
from typing import Any

PORT = 8000
CALL_TIMEOUT_SECONDS = 1.0
IDLE_TIMEOUT_SECONDS = 2.0
HEAD_BYTES_MAX = 1024
HEALTHY = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 3\r\nConnection: close\r\n\r\nok\n"


def own_address() -> str:
    """Returns the outgoing interface's address, without sending a packet."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect(("192.0.2.1", 9))
        return str(probe.getsockname()[0])


def count_visit() -> int:
    """Increments the counter in Redis, speaking its protocol (RESP) directly."""
    with socket.create_connection(("redis", 6379), CALL_TIMEOUT_SECONDS) as connection:
        connection.sendall(b"*2\r\n$4\r\nINCR\r\n$6\r\nvisits\r\n")
        response = connection.makefile("rb").readline()
    if not response.startswith(b":"):
        raise OSError(f"redis answered {response!r}")
    return int(response[1:])


def ask_api() -> dict[str, Any]:
    """Sends one request to `api` over a new connection."""
    connection = http.client.HTTPConnection("api", PORT, timeout=CALL_TIMEOUT_SECONDS)
    try:
        connection.request("GET", "/")
        response = connection.getresponse()
        body = response.read()
        if response.status != 200:
            raise OSError(f"api answered {response.status}: {body.decode(errors='replace').strip()}")
        value: dict[str, Any] = json.loads(body)
        return value
    finally:
        connection.close()


class Handler(http.server.BaseHTTPRequestHandler):
    """Serves the health check at /healthz and the service itself at any other path."""

    protocol_version = "HTTP/1.1"
    timeout = IDLE_TIMEOUT_SECONDS

    def do_GET(self) -> None:
        if self.path == "/healthz":
            self.reply(200, "ok\n")
            return
        identity = {"task": os.uname().nodename, "address": own_address(), "client": self.client_address[0]}
        try:
            if sys.argv[1] == "api":
                value = {**identity, "visits": count_visit()}
            else:
                api = ask_api()
                value = {"web": identity, "api": api, "visits": api["visits"]}
        except (OSError, http.client.HTTPException, ValueError, KeyError) as error:
            self.reply(503, f"{sys.argv[1]} on {identity['task']}: {error}\n")
            return
        self.reply(200, json.dumps(value) + "\n")

    def reply(self, status: int, text: str) -> None:
        body = text.encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json" if text.startswith("{") else "text/plain")
        self.send_header("Content-Length", str(len(body)))
        if stopping.is_set():
            self.send_header("Connection", "close")
            self.close_connection = True
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *arguments: Any) -> None:
        if self.path != "/healthz" and str(arguments[1:2]) != "('200',)":
            super().log_message(format, *arguments)


class Server(http.server.ThreadingHTTPServer):
    """Serves HTTP, and finishes the requests in progress before it exits."""

    daemon_threads = False
    request_queue_size = 128

    def server_bind(self) -> None:
        # Skip HTTPServer.server_bind, which looks up the host's own name in the DNS and may take seconds.
        socketserver.TCPServer.server_bind(self)

    def process_request(self, request: Any, client_address: Any) -> None:
        # Answer health checks inline: on a busy machine, threads start more slowly than connections arrive.
        if is_complete_health_check(request):
            with contextlib.suppress(OSError):
                request.recv(HEAD_BYTES_MAX)
                request.sendall(HEALTHY)
            self.shutdown_request(request)
        else:
            super().process_request(request, client_address)


def is_complete_health_check(connection: socket.socket) -> bool:
    """Returns whether a complete /healthz request with `Connection: close` has arrived."""
    try:
        head = connection.recv(HEAD_BYTES_MAX, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except OSError:
        return False
    return head.startswith(b"GET /healthz ") and b"\r\nConnection: close\r\n" in head and head.endswith(b"\r\n\r\n")


stopping = threading.Event()


def main() -> None:
    server = Server(("", PORT), Handler)

    def stop(*_: object) -> None:
        stopping.set()
        threading.Thread(target=server.shutdown).start()

    # PID 1 of a container receives only the signals for which it has a handler.
    signal.signal(signal.SIGTERM, stop)
    signal.signal(signal.SIGINT, stop)
    print(f"{sys.argv[1]} serves on port {PORT} as {os.uname().nodename}", flush=True)
    server.serve_forever(poll_interval=0.1)
    server.server_close()


if __name__ == "__main__":
    main()
