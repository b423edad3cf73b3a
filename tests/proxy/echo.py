"""A server of HTTP/1 that takes any request, and describes it in JSON as it arrived.

X-Status, X-Size (bytes of padding) and X-Sleep (seconds) in a request change the answer.
"""

from __future__ import annotations

import contextlib
import json
import socketserver
import time
from typing import BinaryIO


def read_fields(stream: BinaryIO) -> list[tuple[str, str]]:
    lines = iter(lambda: stream.readline().rstrip(b"\r\n").decode("latin-1"), "")
    return [(name, value.strip()) for name, _, value in (line.partition(":") for line in lines)]


def read_chunks(stream: BinaryIO) -> bytes:
    """Up to the trailers."""
    chunks = []
    while size := int(stream.readline().partition(b";")[0] or b"0", 16):
        chunks.append(stream.read(size + 2)[:-2])
    return b"".join(chunks)


class Echo(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self):
        with contextlib.suppress(ConnectionError):
            while (line := self.rfile.readline()) and self.answer(*line.decode("latin-1").rstrip().split(" ")):
                pass

    def answer(self, method: str, path: str, version: str) -> bool:
        """Whether the connection stays open."""
        fields = read_fields(self.rfile)
        headers: dict[str, str] = {}
        for name, value in fields:
            headers[name.lower()] = f"{headers[name.lower()]},{value}" if name.lower() in headers else value
        if headers.get("expect", "").lower() == "100-continue":
            self.wfile.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        chunked = "transfer-encoding" in headers
        body = read_chunks(self.rfile) if chunked else self.rfile.read(int(headers.get("content-length", 0)))
        about = {
            "address": self.connection.getsockname(),
            "method": method,
            "path": path,
            "version": version,
            "fields": fields,
            "headers": headers,
            "body_bytes": len(body),
            "trailers": read_fields(self.rfile) if chunked else [],
            "padding": "x" * int(headers.get("x-size", 0)),
        }
        time.sleep(float(headers.get("x-sleep", 0)))
        text = json.dumps(about).encode()
        head = f"HTTP/1.1 {headers.get('x-status', 200)} Echo\r\nContent-Type: application/json\r\n"
        self.wfile.write(f"{head}Content-Length: {len(text)}\r\n\r\n".encode() + (b"" if method == "HEAD" else text))
        return version == "HTTP/1.1" and headers.get("connection") != "close"
