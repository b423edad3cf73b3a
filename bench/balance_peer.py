"""Runs the server or the client of `bench balance`: `server PORT`, or `MEASURE SECONDS NAME=ADDRESS:PORT ...`.

If the client's first byte is D, the server streams data at full speed; otherwise it echoes. The client switches between
the addresses every few hundredths of a second (a "turn"), so that other load affects them equally. It prints JSON.
"""

from __future__ import annotations

import json
import os
import selectors
import socket
import statistics
import sys
import threading
import time
from collections.abc import Iterator

Place = tuple[str, int]  # address and port
TURN_SECONDS = 0.06
MESSAGE = b"m" * 64
CHUNK_BYTES = 1 << 20
CONNECT_SECONDS_MAX = 5.0


def serve(port: int) -> None:
    """Serves until it is killed. Echoes share one thread, and each data stream gets its own for sendfile."""
    selector = selectors.EpollSelector()
    listener = socket.create_server(("0.0.0.0", port), backlog=4096)
    selector.register(listener, selectors.EVENT_READ)
    print("ready", flush=True)
    while True:
        for key, _ in selector.select():
            if key.fileobj is listener:
                connection, _ = listener.accept()
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                selector.register(connection, selectors.EVENT_READ)
                continue
            assert isinstance(key.fileobj, socket.socket)
            _answer(selector, key.fileobj)


def _answer(selector: selectors.BaseSelector, connection: socket.socket) -> None:
    try:
        request = connection.recv(4096)
        if request and request[:1] != b"D":
            connection.send(request)
            return
    except OSError:
        request = b""
    selector.unregister(connection)
    if request:
        threading.Thread(target=_stream, args=(connection,), daemon=True).start()
    else:
        connection.close()


def _stream(connection: socket.socket) -> None:
    zeros = os.memfd_create("zeros")
    os.ftruncate(zeros, CHUNK_BYTES)
    try:
        while os.sendfile(connection.fileno(), zeros, 0, CHUNK_BYTES):
            pass
    except OSError:
        pass  # the client has disconnected
    finally:
        os.close(zeros)
        connection.close()


def _connect(endpoint: Place) -> socket.socket:
    connection = socket.create_connection(endpoint, CONNECT_SECONDS_MAX)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def turns(endpoints: dict[str, Place], seconds: float) -> Iterator[tuple[str, float]]:
    """Yields the endpoints' names in rotation, each with the end time of its turn, until each has had `seconds`."""
    for _ in range(max(round(seconds / TURN_SECONDS), 1)):
        for name in endpoints:
            yield name, time.perf_counter() + TURN_SECONDS


def latency(endpoints: dict[str, Place], seconds: float) -> dict[str, dict[str, float]]:
    """Measures 64-byte round trips on one connection: the median turn's rate, and the p99 in microseconds."""
    latencies: dict[str, list[float]] = {name: [] for name in endpoints}
    rates: dict[str, list[float]] = {name: [] for name in endpoints}
    open_connections = {name: _connect(endpoint) for name, endpoint in endpoints.items()}
    for name, end in turns(endpoints, seconds):
        connection = open_connections[name]
        samples = latencies[name]
        sent_s = started_s = time.perf_counter()
        initial_count = len(samples)
        while len(samples) == initial_count or sent_s < end:
            connection.send(MESSAGE)
            if len(connection.recv(4096)) != len(MESSAGE):
                raise OSError("the server ended the connection")
            received_s = time.perf_counter()
            samples.append(received_s - sent_s)
            sent_s = received_s
        rates[name].append((len(samples) - initial_count) / (sent_s - started_s))
    results = {}
    for name, samples in latencies.items():
        open_connections[name].close()
        samples.sort()
        results[name] = {"rate": statistics.median(rates[name]), "p99_us": samples[len(samples) * 99 // 100] * 1e6}
    return results


def throughput(endpoints: dict[str, Place], seconds: float) -> dict[str, dict[str, float]]:
    """Measures one stream's throughput in Gbit/s, as the median of the turns."""
    buffer = bytearray(CHUNK_BYTES)
    rates: dict[str, list[float]] = {name: [] for name in endpoints}
    streams = {name: _connect(endpoint) for name, endpoint in endpoints.items()}
    for stream in streams.values():
        stream.send(b"D")
    for name, end in turns(endpoints, seconds):
        stream = streams[name]
        # Skip the data that was buffered during the other turns, which would inflate the rate.
        warm_up_end = time.perf_counter() + (end - time.perf_counter()) / 3
        while time.perf_counter() < warm_up_end:
            stream.recv_into(buffer)
        started_s = now = time.perf_counter()
        received = 0
        while not received or now < end:
            count = stream.recv_into(buffer)
            if not count:
                raise OSError("the server ended the stream")
            received += count
            now = time.perf_counter()
        rates[name].append(received * 8 / (now - started_s) / 1e9)
    for stream in streams.values():
        stream.close()
    return {name: {"gbit_s": statistics.median(rates[name])} for name in endpoints}


def connections(endpoints: dict[str, Place], seconds: float) -> dict[str, dict[str, float]]:
    """Measures sequential connections per second, each with one round trip, as the median of the turns."""
    rates: dict[str, list[float]] = {name: [] for name in endpoints}
    for name, end in turns(endpoints, seconds):
        count = 0
        started_s = now = time.perf_counter()
        while not count or now < end:
            with _connect(endpoints[name]) as connection:
                connection.send(MESSAGE)
                if not connection.recv(4096):
                    raise OSError("the server ended the connection")
            count += 1
            now = time.perf_counter()
        rates[name].append(count / (now - started_s))
    return {name: {"rate": statistics.median(rates[name])} for name in endpoints}


MEASURES = {"latency": latency, "throughput": throughput, "connections": connections}


def main(arguments: list[str]) -> None:
    if arguments[0] == "server":
        serve(int(arguments[1]))
    endpoints = {}
    for argument in arguments[2:]:
        name, _, endpoint = argument.partition("=")
        address, _, port = endpoint.rpartition(":")
        endpoints[name] = (address, int(port))
    print(json.dumps(MEASURES[arguments[0]](endpoints, float(arguments[1]))))


if __name__ == "__main__":
    main(sys.argv[1:])
