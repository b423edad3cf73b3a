"""One end of an HTTP/2 connection, with the same messages as HTTP/1."""

from __future__ import annotations

import socket
import time
from collections import defaultdict, deque
from collections.abc import Iterator

import h2.config
import h2.connection
import h2.events

from tests.proxy.differential.cases import HTTP2, Fields, Manner, Message
from tests.proxy.differential.http1 import PAUSE_SECONDS, pieces

HEAD, END, RESET = "head", "end", "reset"
_UNCHECKED = dict.fromkeys(
    ("validate_outbound_headers", "normalize_outbound_headers", "normalize_inbound_headers"), False
)


class End:
    def __init__(self, connection: socket.socket, is_client: bool):
        self.connection = connection
        self.state = h2.connection.H2Connection(h2.config.H2Configuration(is_client, **_UNCHECKED))
        self.state.initiate_connection()
        self.manners: dict[int, Manner] = {}
        self._coming: dict[int, Message] = {}
        self._data: dict[int, list[bytes]] = defaultdict(list)
        self._going: dict[int, tuple[deque[bytes], Message]] = {}

    def send_head(self, stream: int, message: Message, scheme: str = "", is_all: bool = False) -> None:
        first, second = message.line
        own = [(":status", first)]
        if scheme:
            own = [(":method", first), (":scheme", scheme), (":authority", *message.values("host")), (":path", second)]
        kept = [each for each in message.fields if each[0].lower() not in ("host", "transfer-encoding", "connection")]
        self.state.send_headers(stream, _encoded(own + kept), end_stream=is_all)

    def is_open(self, stream: int) -> bool:
        """It may have been reset in the data that its other events came in."""
        return stream in self.state.streams and not self.state.streams[stream].closed

    def send_body(self, stream: int, message: Message) -> None:
        self._going[stream] = deque(pieces(message.body, self.manners[stream].piece_bytes)), message

    def events(self, data: bytes = b"") -> Iterator[tuple[str, int, Message]]:
        """Until the connection ends. `data`: what was read already."""
        while True:
            for event in self.state.receive_data(data):
                yield from self._take(event)
            self._flush()
            if not (data := self.connection.recv(1 << 18)):
                return

    def _take(self, event: h2.events.Event) -> Iterator[tuple[str, int, Message]]:
        stream = getattr(event, "stream_id", 0)
        match event:
            case h2.events.RequestReceived() | h2.events.ResponseReceived() | h2.events.InformationalResponseReceived():
                self._coming[stream] = _message(_decoded(event.headers))
                yield HEAD, stream, self._coming[stream]
            case h2.events.DataReceived():
                if self.manners[stream].reads_slowly and len(self._data[stream]) < 5:
                    time.sleep(PAUSE_SECONDS)
                self._data[stream].append(event.data)
                self.state.acknowledge_received_data(event.flow_controlled_length, stream)
            case h2.events.TrailersReceived():
                self._coming[stream].trailers = _decoded(event.headers)
            case h2.events.StreamEnded():
                self._coming[stream].body = b"".join(self._data.pop(stream, ()))
                yield END, stream, self._coming.pop(stream)
            case h2.events.StreamReset():
                self._going.pop(stream, None)
                yield RESET, stream, self._coming.pop(stream, None)

    def _flush(self) -> None:
        for stream, (waiting, message) in list(self._going.items()):
            ends_with_data = bool(message.body and message.values("content-length"))
            while waiting and (room := min(self.state.local_flow_control_window(stream), 1 << 14)) > 0:
                piece = waiting.popleft()
                waiting.extendleft([piece[room:]] if piece[room:] else [])
                self.state.send_data(stream, piece[:room], end_stream=ends_with_data and not waiting)
                if self.manners[stream].writes_slowly and len(waiting) < 5 and not piece[room:]:
                    self.connection.sendall(self.state.data_to_send())
                    time.sleep(PAUSE_SECONDS)
            if not waiting:
                del self._going[stream]
                if message.trailers:
                    self.state.send_headers(stream, _encoded(message.trailers), end_stream=True)
                elif not ends_with_data:
                    self.state.end_stream(stream)
        self.connection.sendall(self.state.data_to_send())


def _encoded(fields: Fields) -> list[tuple[bytes, bytes]]:
    return [(name.lower().encode(), value.encode("latin-1")) for name, value in fields]


def _decoded(headers) -> Fields:
    return [(name.decode(), value.decode("latin-1")) for name, value in headers]


def _message(fields: Fields) -> Message:
    own, others = dict(fields), [each for each in fields if not each[0].startswith(":")]
    if ":status" in own:
        return Message((own[":status"], ""), HTTP2, others)
    return Message((own[":method"], own[":path"]), HTTP2, [("host", own[":authority"]), *others])
