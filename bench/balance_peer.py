"""Runs the server or the client of `bench balance`: `server PORT`, or `MEASURE SECONDS NAME=ADDRESS:PORT ...`.

If the client's first byte is D, the server streams data at full speed; otherwise it echoes. The client switches between
the addresses every few hundredths of a second, so that other load affects all alike. It prints JSON.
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

Place = tuple[str, int]
TURN_SECONDS = 0.06
MESSAGE = b"m" * 64
CHUNK_BYTES = 1 << 20
CONNECT_SECONDS_MAX = 5.0


def serve(port: int) -> None:
    """Serves until it is killed. Echoes share one thread, and each data stream gets its own for sendfile."""
    waiting = selectors.EpollSelector()
    listener = socket.create_server(("0.0.0.0", port), backlog=4096)
    waiting.register(listener, selectors.EVENT_READ)
    print("ready", flush=True)
    while True:
        for key, _ in waiting.select():
            if key.fileobj is listener:
                connection, _ = listener.accept()
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                waiting.register(connection, selectors.EVENT_READ)
                continue
            assert isinstance(key.fileobj, socket.socket)
            _answer(waiting, key.fileobj)


def _answer(waiting: selectors.BaseSelector, connection: socket.socket) -> None:
    try:
        asked = connection.recv(4096)
        if asked and asked[:1] != b"D":
            connection.send(asked)
            return
    except OSError:
        asked = b""
    waiting.unregister(connection)
    if asked:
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
        pass  # the client has enough
    finally:
        os.close(zeros)
        connection.close()


def _connect(place: Place) -> socket.socket:
    connection = socket.create_connection(place, CONNECT_SECONDS_MAX)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def turns(places: dict[str, Place], seconds: float) -> Iterator[tuple[str, float]]:
    """Yields each address's name and the end of its turn, until each has had `seconds`."""
    for _ in range(max(round(seconds / TURN_SECONDS), 1)):
        for name in places:
            yield name, time.perf_counter() + TURN_SECONDS


def latency(places: dict[str, Place], seconds: float) -> dict[str, dict[str, float]]:
    """Measures 64-byte round trips on one connection: the median turn's rate, and the p99 in microseconds."""
    taken: dict[str, list[float]] = {name: [] for name in places}
    rates: dict[str, list[float]] = {name: [] for name in places}
    open_connections = {name: _connect(place) for name, place in places.items()}
    for name, end in turns(places, seconds):
        connection = open_connections[name]
        mine = taken[name]
        before = began = time.perf_counter()
        count = len(mine)
        while len(mine) == count or before < end:
            connection.send(MESSAGE)
            if len(connection.recv(4096)) != len(MESSAGE):
                raise OSError("the server ended the connection")
            after = time.perf_counter()
            mine.append(after - before)
            before = after
        rates[name].append((len(mine) - count) / (before - began))
    found = {}
    for name, mine in taken.items():
        open_connections[name].close()
        mine.sort()
        found[name] = {"rate": statistics.median(rates[name]), "p99_us": mine[len(mine) * 99 // 100] * 1e6}
    return found


def throughput(places: dict[str, Place], seconds: float) -> dict[str, dict[str, float]]:
    """Measures one stream's throughput in Gbit/s, as the median of the turns."""
    buffer = bytearray(CHUNK_BYTES)
    rates: dict[str, list[float]] = {name: [] for name in places}
    streams = {name: _connect(place) for name, place in places.items()}
    for stream in streams.values():
        stream.send(b"D")
    for name, end in turns(places, seconds):
        stream = streams[name]
        # Skip the data that was buffered during the other turns, which would inflate the rate.
        warm = time.perf_counter() + (end - time.perf_counter()) / 3
        while time.perf_counter() < warm:
            stream.recv_into(buffer)
        began = now = time.perf_counter()
        received = 0
        while not received or now < end:
            count = stream.recv_into(buffer)
            if not count:
                raise OSError("the server ended the stream")
            received += count
            now = time.perf_counter()
        rates[name].append(received * 8 / (now - began) / 1e9)
    for stream in streams.values():
        stream.close()
    return {name: {"gbit_s": statistics.median(rates[name])} for name in places}


def connections(places: dict[str, Place], seconds: float) -> dict[str, dict[str, float]]:
    """Measures sequential connections per second, each with one round trip, as the median of the turns."""
    rates: dict[str, list[float]] = {name: [] for name in places}
    for name, end in turns(places, seconds):
        count = 0
        began = now = time.perf_counter()
        while not count or now < end:
            with _connect(places[name]) as connection:
                connection.send(MESSAGE)
                if not connection.recv(4096):
                    raise OSError("the server ended the connection")
            count += 1
            now = time.perf_counter()
        rates[name].append(count / (now - began))
    return {name: {"rate": statistics.median(rates[name])} for name in places}


MEASURES = {"latency": latency, "throughput": throughput, "connections": connections}


def main(arguments: list[str]) -> None:
    if arguments[0] == "server":
        serve(int(arguments[1]))
    places = {}
    for word in arguments[2:]:
        name, _, place = word.partition("=")
        address, _, port = place.rpartition(":")
        places[name] = (address, int(port))
    print(json.dumps(MEASURES[arguments[0]](places, float(arguments[1]))))


if __name__ == "__main__":
    main(sys.argv[1:])
