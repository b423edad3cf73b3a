"""Serves DNS to the hosts of a lab (a test cluster on one machine). Run it as `python name_server.py ADDRESS`.

A lab has no route to the outside, so the server answers every query with NXDOMAIN and forwards none. Its process also
keeps alive the network namespace of the bridge that connects the hosts. It uses only the standard library.
"""

from __future__ import annotations

import contextlib
import socket
import struct
import sys
import threading

PORT = 53
CONNECTION_IDLE_S_MAX = 2.0
MESSAGE_BYTES_MAX = 65535
_IP_FREEBIND = 15  # <linux/in.h>
_HEADER = struct.Struct("!6H")  # RFC 1035, 4.1.1
_RESPONSE = 0x8000
_RECURSION_DESIRED = 0x100
_RECURSION_AVAILABLE = 0x80
_NAME_ERROR = 3
_TYPE_AND_CLASS_BYTES = 4


def answer(query: bytes) -> bytes:
    """Returns NXDOMAIN for the question, or nothing if the message is not a query."""
    end = _HEADER.size
    while end < len(query) and query[end]:
        end += 1 + query[end]
    end += 1 + _TYPE_AND_CLASS_BYTES
    if end > len(query):
        return b""
    query_id, flags, questions, *_ = _HEADER.unpack_from(query)
    if flags & _RESPONSE or questions != 1:
        return b""
    flags = _RESPONSE | flags & _RECURSION_DESIRED | _RECURSION_AVAILABLE | _NAME_ERROR
    return _HEADER.pack(query_id, flags, 1, 0, 0, 0) + query[_HEADER.size : end]


def _bound_socket(kind: socket.SocketKind, address: str) -> socket.socket:
    server = socket.socket(socket.AF_INET, kind)
    server.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)  # the bridge gets its address after this process has started
    server.bind((address, PORT))
    return server


def _serve_udp(server: socket.socket) -> None:
    while True:
        with contextlib.suppress(OSError):
            query, sender = server.recvfrom(MESSAGE_BYTES_MAX)
            if reply := answer(query):
                server.sendto(reply, sender)


def _serve_tcp(server: socket.socket) -> None:
    """Serves one connection at a time, which suffices because every answer fits in UDP."""
    while True:
        with contextlib.suppress(OSError), server.accept()[0] as connection, connection.makefile("rb") as stream:
            connection.settimeout(CONNECTION_IDLE_S_MAX)
            while reply := answer(stream.read(int.from_bytes(stream.read(2)))):
                connection.sendall(len(reply).to_bytes(2) + reply)


def main() -> None:
    udp = _bound_socket(socket.SOCK_DGRAM, sys.argv[1])
    tcp = _bound_socket(socket.SOCK_STREAM, sys.argv[1])
    tcp.listen()
    threading.Thread(target=_serve_tcp, args=[tcp], daemon=True).start()
    print("ready", flush=True)
    _serve_udp(udp)


if __name__ == "__main__":
    main()
