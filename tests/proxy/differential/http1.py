"""One end of an HTTP/1 connection. It writes a message exactly as it is given, and tidies nothing that it reads."""

from __future__ import annotations

import socket
import time

from tests.proxy.differential.cases import Fields, Manner, Message

PAUSE_SECONDS = 0.004
PIECES_MAX = 40
BRISK = Manner(False, False, False, 1 << 20)


def pieces(data: bytes, size: int) -> list[bytes]:
    size = max(size, len(data) // PIECES_MAX)
    return [data[start : start + size] for start in range(0, len(data), size)]


def write(connection: socket.socket, data: bytes, manner: Manner) -> None:
    if not manner.writes_slowly:
        connection.sendall(data)
        return
    for piece in pieces(data, len(data) // 4 + 1):
        time.sleep(PAUSE_SECONDS)
        connection.sendall(piece)


def head(message: Message) -> bytes:
    words = (message.version, *message.line) if message.line[0].isdigit() else (*message.line, message.version)
    return " ".join(words).encode("latin-1") + b"\r\n" + _block(message.fields)


def framed(message: Message, manner: Manner) -> bytes:
    if not message.values("transfer-encoding"):
        return message.body
    chunks = (b"%x\r\n%b\r\n" % (len(each), each) for each in pieces(message.body, manner.piece_bytes))
    return b"".join([*chunks, b"0\r\n", _block(message.trailers)])


def _block(fields: Fields) -> bytes:
    return "".join([*(f"{name}: {value}\r\n" for name, value in fields), "\r\n"]).encode("latin-1")


class Reader:
    """Raises EOFError where a message is cut."""

    def __init__(self, stream):
        self.stream, self.manner = stream, BRISK

    def head(self) -> Message:
        first, second, third = self._line().split(" ", 2)
        if first.startswith("HTTP/"):
            return Message((second, third), first, self._fields())
        return Message((first, second), third, self._fields())

    def body(self, message: Message, to_the_end: bool = False) -> None:
        if self.manner.reads_slowly:
            time.sleep(10 * PAUSE_SECONDS)
        if message.values("transfer-encoding"):
            chunks = []
            while size := int(self._line(), 16):
                chunks.append(self.exactly(size + 2)[:-2])
            message.body, message.trailers = b"".join(chunks), self._fields()
        elif length := message.values("content-length"):
            message.body = self.exactly(int(length[0]))
        elif to_the_end:
            message.body = self.stream.read()

    def exactly(self, size: int) -> bytes:
        found = bytearray()
        while len(found) < size:
            if not (more := self.stream.read(min(size - len(found), 1 << 18))):
                raise EOFError
            found += more
            if self.manner.reads_slowly and len(found) < size:
                time.sleep(PAUSE_SECONDS)
        return bytes(found)

    def _line(self) -> str:
        if not (line := self.stream.readline()).endswith(b"\r\n"):
            raise EOFError
        return line[:-2].decode("latin-1")

    def _fields(self) -> Fields:
        return [(name, value.strip(" \t")) for name, _, value in (each.partition(":") for each in iter(self._line, ""))]
