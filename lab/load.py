"""Sends HTTP requests at a fixed rate, whether or not earlier ones were answered.

Time during which this process is starved of CPU does not count towards timeouts, since responses may be waiting unread.
Requests missed in that time are not sent in a burst, which would overflow the server's queue.

`python -m lab.load URL --rate 100 --seconds 30 --json` prints one JSON object when it finishes or receives SIGINT or
SIGTERM. To run it in a client namespace of a test cluster: `fairway lab exec client -- .venv/bin/python -m lab.load
...`.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import itertools
import json
import math
import selectors
import signal
import socket
import sys
import time
import urllib.parse
from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import TypeVar

T = TypeVar("T")
# A generator-based coroutine that yields each socket and event to wait for. A full event loop would take several times
# as much CPU away from the hosts under test.
Steps = Generator[tuple[socket.socket, int], None, T]

IN_FLIGHT_MAX = 2000
FAILURES_KEPT_MAX = 1000
ANSWERS_KEPT_MAX = 200
RESPONSE_BYTES_MAX = 1 << 20
_RECEIVE_BYTES = 65536
_TICK_SECONDS = 0.02
_LATE_SECONDS_MAX = 0.05  # any delay beyond this counts as CPU starvation
_OVERTIME_SECONDS_MAX = 1.0  # extra time for sending requests that starvation delayed


@dataclass(frozen=True)
class LoadPlan:
    """Describes the load. A request fails after `timeout_seconds`, not counting CPU starvation."""

    host: str
    port: int
    path: str
    rate_per_second: float
    seconds: float
    timeout_seconds: float = 2.0
    keep_alive: bool = False  # reuse connections instead of opening one per request


@dataclass(frozen=True)
class Failure:
    unix_seconds: float  # when the request was sent
    reason: str


@dataclass
class LoadResult:
    """Holds a run's results. An outage lasts from a failed request to the next successful one."""

    sent: int = 0
    ok: int = 0
    failed: int = 0
    reasons: dict[str, int] = field(default_factory=dict)
    failures: list[Failure] = field(default_factory=list)  # the first FAILURES_KEPT_MAX
    answers: dict[str, int] = field(default_factory=dict)  # number of responses, by the first 200 bytes of the body
    longest_outage_seconds: float = 0.0
    longest_silence_seconds: float = 0.0  # the longest gap without a successful response
    failing_span_seconds: float = 0.0  # from the first failed request to the last, whatever was in between
    latency_ms_p50: float = 0.0
    latency_ms_p99: float = 0.0
    latency_ms_max: float = 0.0
    started_unix_seconds: float = 0.0
    seconds: float = 0.0
    slept_seconds: float = 0.0  # time that the generator was starved of CPU


class RequestFailed(Exception):
    """Raised for a failed request. The message is short because failures are grouped by it."""


class _Tally:
    """Counts outcomes by the time at which their requests were sent."""

    def __init__(self) -> None:
        self.result = LoadResult(started_unix_seconds=time.time())
        self._latencies_ms: list[float] = []
        self._outcomes: list[tuple[float, bool]] = []
        self._last_answer_unix_seconds = self.result.started_unix_seconds

    def add(self, sent_at: float, latency_seconds: float, reason: str, body: bytes) -> None:
        result = self.result
        self._outcomes.append((sent_at, not reason))
        if reason:
            result.failed += 1
            result.reasons[reason] = result.reasons.get(reason, 0) + 1
            if len(result.failures) < FAILURES_KEPT_MAX:
                result.failures.append(Failure(sent_at, reason))
            return
        result.ok += 1
        now = time.time()
        result.longest_silence_seconds = max(result.longest_silence_seconds, now - self._last_answer_unix_seconds)
        self._last_answer_unix_seconds = now
        self._latencies_ms.append(latency_seconds * 1e3)
        text = body[:200].decode(errors="replace").strip()
        if text in result.answers or len(result.answers) < ANSWERS_KEPT_MAX:
            result.answers[text] = result.answers.get(text, 0) + 1

    def finished(self) -> LoadResult:
        result = self.result
        result.seconds = time.time() - result.started_unix_seconds
        silence = time.time() - self._last_answer_unix_seconds
        result.longest_silence_seconds = max(result.longest_silence_seconds, silence)
        result.longest_outage_seconds = longest_outage(self._outcomes)
        failed_at = [sent_at for sent_at, succeeded in self._outcomes if not succeeded]
        result.failing_span_seconds = max(failed_at) - min(failed_at) if failed_at else 0.0
        latencies = sorted(self._latencies_ms)
        if latencies:
            result.latency_ms_p50 = percentile(latencies, 0.5)
            result.latency_ms_p99 = percentile(latencies, 0.99)
            result.latency_ms_max = latencies[-1]
        return result


def longest_outage(outcomes: list[tuple[float, bool]]) -> float:
    """Returns the longest time from a failed request to the next successful one.

    `outcomes` has (time sent, success) pairs. An outage without recovery ends at the last request.
    """
    longest = 0.0
    outage_start = math.nan
    last = 0.0
    for sent_at, succeeded in sorted(outcomes):
        last = sent_at
        if not succeeded and math.isnan(outage_start):
            outage_start = sent_at
        elif succeeded and not math.isnan(outage_start):
            longest = max(longest, sent_at - outage_start)
            outage_start = math.nan
    return longest if math.isnan(outage_start) else max(longest, last - outage_start)


def percentile(ordered: list[float], share: float) -> float:
    """Returns the nearest-rank percentile of a sorted, non-empty list. `share` is between 0 and 1."""
    return ordered[max(0, math.ceil(share * len(ordered)) - 1)]


class _Client:
    """Sends a plan's requests, over new connections or idle ones that it has kept open."""

    def __init__(self, plan: LoadPlan) -> None:
        """Resolves the plan's host. Raises OSError if that fails."""
        self._plan = plan
        address_infos = socket.getaddrinfo(plan.host, plan.port, type=socket.SOCK_STREAM)
        family, _, _, _, address = min(address_infos, key=lambda info: info[0] != socket.AF_INET)
        self._family = family
        self._address = address
        self._idle: list[socket.socket] = []
        connection = "keep-alive" if plan.keep_alive else "close"
        self._request = (
            f"GET {plan.path} HTTP/1.1\r\nHost: {plan.host}:{plan.port}\r\n"
            f"User-Agent: fairway-load\r\nAccept: */*\r\nConnection: {connection}\r\n\r\n"
        ).encode()

    def fetch(self) -> Steps[bytes]:
        """Sends a request and returns the body. Raises RequestFailed unless the status is 200."""
        sock = self._idle.pop(0) if self._idle else None
        error_prefix = "connect: "
        reusable = False
        try:
            if sock is None:
                sock = socket.socket(self._family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
                with contextlib.suppress(BlockingIOError):
                    sock.connect(self._address)
            unsent = self._request
            while unsent:
                try:
                    unsent = unsent[sock.send(unsent) :]  # also raises the error of a failed connect
                except BlockingIOError:
                    yield sock, selectors.EVENT_WRITE
            error_prefix = ""
            status, body, reusable = yield from _read_response(sock)
        except OSError as error:
            raise RequestFailed(error_prefix + (error.strerror or str(error)).lower()) from error
        finally:
            if sock is not None and reusable and self._plan.keep_alive:
                self._idle.append(sock)
            elif sock is not None:
                sock.close()
        if status != 200:
            raise RequestFailed(f"status {status}")
        return body

    def close(self) -> None:
        for sock in self._idle:
            sock.close()


def _read_response(sock: socket.socket) -> Steps[tuple[int, bytes, bool]]:
    """Returns the status, the body and whether the connection can be reused (RFC 9112)."""
    data = b""
    while b"\r\n\r\n" not in data:
        data += yield from _receive(sock, len(data), "connection closed before an answer")
    head, _, body = data.partition(b"\r\n\r\n")
    lines = head.decode("latin-1").split("\r\n")
    status_line = lines[0].split()
    if len(status_line) < 2 or not status_line[0].startswith("HTTP/1.") or not status_line[1].isdecimal():
        raise RequestFailed("not an HTTP answer")
    headers = {key.strip().lower(): value.strip() for key, _, value in (line.partition(":") for line in lines[1:])}
    if "content-length" not in headers:
        while chunk := (yield from _receive(sock, len(body))):
            body += chunk
        return int(status_line[1]), body, False
    if not headers["content-length"].isdecimal():
        raise RequestFailed("not an HTTP answer")
    while len(body) < int(headers["content-length"]):
        body += yield from _receive(sock, len(body), "connection closed within an answer")
    reusable = status_line[0] == "HTTP/1.1" and headers.get("connection", "").lower() != "close"
    return int(status_line[1]), body, reusable


def _receive(sock: socket.socket, received_bytes: int, eof_message: str = "") -> Steps[bytes]:
    """Reads more data. If `eof_message` is given, EOF raises RequestFailed with that message."""
    if received_bytes > RESPONSE_BYTES_MAX:
        raise RequestFailed("answer too long")
    yield sock, selectors.EVENT_READ
    data = sock.recv(_RECEIVE_BYTES)
    if eof_message and not data:
        raise RequestFailed(eof_message)
    return data


@dataclass(eq=False)
class _Request:
    steps: Steps[bytes]
    sent_unix_seconds: float
    began_seconds: float  # on the monotonic clock
    deadline_seconds: float  # the value of `_InFlight._unstarved_seconds` at which it times out


class _InFlight:
    """Advances pending requests and times them out, not counting CPU starvation."""

    def __init__(self, tally: _Tally, timeout_seconds: float) -> None:
        self._tally = tally
        self._timeout_seconds = timeout_seconds
        self._selector = selectors.DefaultSelector()
        self._sockets: dict[_Request, socket.socket] = {}  # the oldest first
        self._unstarved_seconds = 0.0  # elapsed time, not counting CPU starvation
        self._last_wait_seconds = time.monotonic()

    def __len__(self) -> int:
        return len(self._sockets)

    def add(self, steps: Steps[bytes]) -> None:
        self._step(_Request(steps, time.time(), time.monotonic(), self._unstarved_seconds + self._timeout_seconds))

    def wait(self, seconds_max: float) -> None:
        """Waits at most one tick for socket events, then advances or expires requests."""
        for key, _ in self._selector.select(min(seconds_max, _TICK_SECONDS)):
            self._selector.unregister(key.fd)
            self._step(key.data)
        now = time.monotonic()
        elapsed = now - self._last_wait_seconds
        self._last_wait_seconds = now
        starved_seconds = max(elapsed - _TICK_SECONDS - _LATE_SECONDS_MAX, 0.0)
        self._tally.result.slept_seconds += starved_seconds
        self._unstarved_seconds += elapsed - starved_seconds
        for request in list(
            itertools.takewhile(lambda pending: pending.deadline_seconds <= self._unstarved_seconds, self._sockets)
        ):
            self._selector.unregister(self._sockets[request])
            request.steps.close()
            self._end(request, f"no answer in {self._timeout_seconds:g} s")

    def close(self) -> None:
        self._selector.close()

    def _step(self, request: _Request) -> None:
        try:
            self._sockets[request], event = next(request.steps)
        except StopIteration as stop:
            self._end(request, "", stop.value)
        except RequestFailed as error:
            self._end(request, str(error))
        else:
            self._selector.register(self._sockets[request], event, request)

    def _end(self, request: _Request, reason: str, body: bytes = b"") -> None:
        self._sockets.pop(request, None)
        self._tally.add(request.sent_unix_seconds, time.monotonic() - request.began_seconds, reason, body)


def run_load(plan: LoadPlan, stopped: Callable[[], bool] = lambda: False) -> LoadResult:
    """Sends requests until the plan ends or `stopped` returns True, then waits for the pending ones.

    Raises OSError if the plan's host has no address.
    """
    client = _Client(plan)
    tally = _Tally()
    with contextlib.closing(client), contextlib.closing(_InFlight(tally, plan.timeout_seconds)) as in_flight:
        next_send_at = time.monotonic()
        deadline = next_send_at + plan.seconds + _OVERTIME_SECONDS_MAX
        for _ in range(int(plan.rate_per_second * plan.seconds)):
            in_flight.wait(next_send_at - time.monotonic())
            while (now := time.monotonic()) < next_send_at and not stopped():
                in_flight.wait(next_send_at - now)
            if stopped() or now > deadline:
                break
            next_send_at = (now if now - next_send_at > _LATE_SECONDS_MAX else next_send_at) + 1 / plan.rate_per_second
            tally.result.sent += 1
            if len(in_flight) >= IN_FLIGHT_MAX:
                tally.add(time.time(), 0.0, f"more than {IN_FLIGHT_MAX} unanswered", b"")
            else:
                in_flight.add(client.fetch())
        while in_flight:
            in_flight.wait(_TICK_SECONDS)
    return tally.finished()


def parse_plan(arguments: argparse.Namespace) -> LoadPlan:
    """Builds a plan from the arguments. Raises ValueError if they are invalid."""
    parts = urllib.parse.urlsplit(arguments.url)
    if parts.scheme != "http" or not parts.hostname:
        raise ValueError(f"{arguments.url!r} is not a URL of the form http://HOST[:PORT][/PATH]")
    if arguments.rate <= 0 or arguments.seconds <= 0 or arguments.timeout <= 0:
        raise ValueError("--rate, --seconds and --timeout must be greater than 0")
    path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    return LoadPlan(
        host=parts.hostname,
        port=parts.port or 80,
        path=path,
        rate_per_second=arguments.rate,
        seconds=arguments.seconds,
        timeout_seconds=arguments.timeout,
        keep_alive=arguments.keep_alive,
    )


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m lab.load", description="A steady load of GET requests.")
    parser.add_argument("url")
    parser.add_argument("--rate", type=float, default=100.0, help="requests a second")
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--timeout", type=float, default=2.0, help="seconds a request may take")
    parser.add_argument("--keep-alive", action="store_true", help="use connections again")
    parser.add_argument("--json", action="store_true", help="print the result for a program")
    arguments = parser.parse_args()
    try:
        plan = parse_plan(arguments)
    except ValueError as error:
        parser.error(str(error))
    signals: list[int] = []
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda signal_number, _: signals.append(signal_number))
    try:
        result = run_load(plan, lambda: bool(signals))
    except OSError as error:
        parser.error(f"{plan.host}: {error.strerror}")
    if arguments.json:
        print(json.dumps(dataclasses.asdict(result)))
        return 0
    print(
        f"{result.sent} requests in {result.seconds:.1f} s: {result.ok} answered, {result.failed} failed; "
        f"p50 {result.latency_ms_p50:.1f} ms, p99 {result.latency_ms_p99:.1f} ms; "
        f"longest outage {result.longest_outage_seconds:.2f} s"
    )
    for reason, count in sorted(result.reasons.items()):
        print(f"  {count} x {reason}")
    return 0 if result.failed == 0 else 1


if __name__ == "__main__":
    sys.exit(main())
