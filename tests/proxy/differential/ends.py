"""The client and the server that play a case, and note what they get."""

from __future__ import annotations

import contextlib
import itertools
import socket
import socketserver
from dataclasses import dataclass, field, replace

import h2.exceptions

from tests.proxy.differential import http1, http2
from tests.proxy.differential.cases import HTTP2, HTTP11, Case, Message, has_body
from tests.proxy.differential.http1 import BRISK, framed, head, write

KEY, SECOND = "x-case", "/second"
SECOND_ANSWER = Message(("200", "OK"), HTTP11, [("Content-Length", "6")], b"second")


@dataclass
class Seen:
    """By both ends."""

    requests: list[Message] = field(default_factory=list)  # more than one, if the proxy repeats it
    hints: list[Message] = field(default_factory=list)
    answer: Message | None = None
    tunnel: bytes = b""
    second: bytes = b""  # the body of the answer to the follow-up
    error: str = ""


_playing: dict[str, tuple[Case, Seen]] = {}
_keys = itertools.count()


def play(case: Case, connection: socket.socket) -> Seen:
    key, seen = str(next(_keys)), Seen()
    _playing[key] = case, seen
    request = replace(case.request, fields=[*case.request.fields, (KEY, key)])
    second = Message(("GET", SECOND), request.version, [("Host", each) for each in request.values("host")])
    try:
        with connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            (_ask_http2 if request.version == HTTP2 else _ask_http1)(case, connection, request, second, seen)
    except (EOFError, OSError, ValueError, h2.exceptions.H2Error) as error:
        seen.error = type(error).__name__
    finally:
        del _playing[key]
    return seen


def _ask_http1(case: Case, connection: socket.socket, request: Message, second: Message, seen: Seen) -> None:
    with connection.makefile("rb") as stream:
        reader, manner = http1.Reader(stream), case.client
        reader.manner = manner
        write(connection, head(request), manner)
        if request.values("expect"):
            seen.hints.append(reader.head())
        write(connection, framed(request, manner) + (head(second) if case.follow_up == "pipelined" else b""), manner)
        if manner.half_closes and case.answer.status != 101:
            _half_close(connection)
        while (answer := reader.head()).status in (100, 103):
            seen.hints.append(answer)
        if has_body(request, answer):
            reader.body(answer, to_the_end=True)
        seen.answer = answer
        if answer.status == 101:
            write(connection, case.tunnel, manner)
            if manner.half_closes:
                _half_close(connection)
            seen.tunnel = stream.read()
        elif case.follow_up:
            write(connection, head(second) if case.follow_up == "after" else b"", manner)
            reader.body(again := reader.head(), to_the_end=True)
            seen.second = again.body


def _half_close(connection: socket.socket) -> None:
    socket.socket.shutdown(connection, socket.SHUT_WR)  # that of SSLSocket would stop decrypting


def _ask_http2(case: Case, connection: socket.socket, request: Message, second: Message, seen: Seen) -> None:
    end, scheme = http2.End(connection, is_client=True), "https" if hasattr(connection, "cipher") else "http"
    end.manners = {1: case.client, 3: BRISK}
    is_all = not (request.body or request.values("transfer-encoding"))
    end.send_head(1, request, scheme, is_all)
    if not is_all and not request.values("expect"):
        end.send_body(1, request)
    if case.follow_up == "pipelined":
        end.send_head(3, second, scheme, is_all=True)
    for kind, stream, message in end.events():
        if kind == http2.RESET:
            raise ConnectionResetError
        if kind == http2.HEAD and message.status < 200:
            seen.hints.append(message)
            if message.status == 100:
                end.send_body(1, request)
        elif kind == http2.END and stream == 3:
            seen.second = message.body
        elif kind == http2.END:
            seen.answer = message
            if case.follow_up == "after":
                end.send_head(3, second, scheme, is_all=True)
        if seen.answer and (seen.second or not case.follow_up):
            return
    raise EOFError


def _case_of(request: Message) -> tuple[Case, Seen]:
    keys = request.values(KEY)
    request.fields = [each for each in request.fields if each[0] != KEY]
    if not keys or keys[0] not in _playing:
        raise EOFError  # its client is gone
    return _playing[keys[0]]


class Server(socketserver.StreamRequestHandler):
    """Speaks both protocols."""

    disable_nagle_algorithm = True

    def handle(self):
        with contextlib.suppress(EOFError, OSError):
            if self.connection.recv(3, socket.MSG_PEEK | socket.MSG_WAITALL) == b"PRI":
                self._serve_http2()
            else:
                while self._answer_http1():
                    pass

    def _answer_http1(self) -> bool:
        """Whether the connection stays open."""
        reader, connection = http1.Reader(self.rfile), self.connection
        request = reader.head()
        if request.line[1] == SECOND:
            connection.sendall(head(SECOND_ANSWER) + SECOND_ANSWER.body)
            return not request.is_last
        case, seen = _case_of(request)
        answer = case.answer
        manner = reader.manner = case.server
        write(connection, b"".join(map(head, case.hints + [answer] * case.answers_early)), manner)
        reader.body(request)
        seen.requests.append(request)
        write(connection, (b"" if case.answers_early else head(answer)) + framed(answer, manner), manner)
        if answer.status == 101:
            write(
                connection, self.rfile.read() if case.client.half_closes else reader.exactly(len(case.tunnel)), manner
            )
        elif not (request.is_last or answer.is_last):
            return True
        if manner.half_closes:
            _half_close(connection)
            self.rfile.read()
        return False

    def _serve_http2(self) -> None:
        end, open_cases = http2.End(self.connection, is_client=False), {}
        for kind, stream, request in end.events():
            end.manners.setdefault(stream, BRISK)
            if not end.is_open(stream):
                continue
            with contextlib.suppress(EOFError):
                if kind == http2.HEAD and request.line[1] == SECOND:
                    end.send_head(stream, SECOND_ANSWER)
                    end.send_body(stream, SECOND_ANSWER)
                elif kind == http2.HEAD:
                    case, _ = open_cases[stream] = _case_of(request)
                    end.manners[stream] = case.server
                    for each in case.hints + [case.answer] * case.answers_early:
                        end.send_head(stream, each)
                elif kind == http2.END and stream in open_cases:
                    case, seen = open_cases.pop(stream)
                    seen.requests.append(request)
                    is_all = not has_body(request, case.answer)
                    if not case.answers_early:
                        end.send_head(stream, case.answer, is_all=is_all)
                    if not is_all:
                        end.send_body(stream, case.answer)
