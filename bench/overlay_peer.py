"""Exchanges 64-byte messages over TCP: `serve ADDRESS PORT`, or `ask ADDRESS PORT SECONDS`."""

from __future__ import annotations

import json
import socket
import sys
import time

MESSAGE = b"x" * 64


def serve(address: str, port: int) -> None:
    """Echoes on one connection at a time, until it is killed."""
    with socket.create_server((address, port)) as listener:
        while True:
            connection, _ = listener.accept()
            with connection:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while data := connection.recv(4096):
                    connection.sendall(data)


def ask(address: str, port: int, seconds: float) -> dict[str, float]:
    """Returns the median and the 99th percentile of the round-trip time, in microseconds."""
    round_trips: list[float] = []
    with socket.create_connection((address, port), 5) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        end = time.perf_counter() + seconds
        while (started := time.perf_counter()) < end or not round_trips:
            connection.sendall(MESSAGE)
            remaining_bytes = len(MESSAGE)
            while remaining_bytes:
                if not (data := connection.recv(remaining_bytes)):
                    raise ConnectionError("the server has closed the connection")
                remaining_bytes -= len(data)
            round_trips.append(time.perf_counter() - started)
    round_trips.sort()
    return {
        "p50_us": round_trips[len(round_trips) // 2] * 1e6,
        "p99_us": round_trips[len(round_trips) * 99 // 100] * 1e6,
    }


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve(sys.argv[2], int(sys.argv[3]))
    print(json.dumps(ask(sys.argv[2], int(sys.argv[3]), float(sys.argv[4]))))
