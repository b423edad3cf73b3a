"""Runs the real command line in this process, on simulated time and simulated channels."""

from __future__ import annotations

import contextlib
import errno
import io
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import outcome

import cli.main
from connection import cluster as connection
from connection.credentials import exchange
from connection.transport import addresses
from connection.transport.addresses import probed
from proto.rules.addresses import API_NAME, host_port_text
from tests.simulated.world.wires.channel import BlockingChannel
from tests.simulated.world.wires.http2 import Credentials
from tests.simulated.world.wires.join_port import BlockingSocket
from tests.simulated.world.wires.sockets import error_of
from tests.simulated.world.wires.tcp import Dial, End, Owner

COMMAND_S_MAX = 900.0


class Command:
    """One run of `fairway` on a host. It outlives a power cut, and sees its connection break."""

    def __init__(self, owner: Owner, arguments: Sequence[str], stdin: str) -> None:
        self._owner, self._host, self._simulation = owner, owner.host, owner.simulation
        self._arguments = list(arguments)
        self._until_s = self._simulation.now_s + COMMAND_S_MAX
        self._channels: list[BlockingChannel] = []
        self._output, self._errors = _text(""), _text("")
        own = {
            "FAIRWAY_SOCKET": str(self._host.config.socket_path),
            "FAIRWAY_CONFIG": str(self._host.folder.parent / "config"),
        }
        self._replaced: list[tuple[object, str, object]] = [
            (sys, "stdin", _text(stdin)),
            (sys, "stdout", self._output),
            (sys, "stderr", self._errors),
            (os, "environ", {**os.environ, **own}),
            (time, "sleep", self._sleep),
            (time, "monotonic", lambda: self._simulation.now_s),
            (time, "time_ns", self._host.clock.unix_ns),
            (connection, "_probe", self._probe),
            (addresses, "race", lambda places, probe: (probed(place, probe) for place in places)),  # without threads
            (connection, "records_of", self._records_of),
            (connection, "_open", self._open),
            (exchange, "_dial", self._dial_join_port),
            (exchange, "_wrap_tls", lambda context, plain: plain.secured(context)),
        ]

    @property
    def stdout(self) -> str:
        """So far."""
        return _content(self._output)

    def run(self) -> subprocess.CompletedProcess[str]:
        with self._swapped():
            try:
                code = cli.main.main(self._arguments)
            except SystemExit as end:  # of the parser of arguments
                code = end.code if isinstance(end.code, int) else 1
            finally:
                for channel in self._channels:
                    channel.close()
        return subprocess.CompletedProcess(self._arguments, code, self.stdout, _content(self._errors))

    @contextlib.contextmanager
    def _swapped(self) -> Iterator[None]:
        """Exchanges the command's streams, environment, clocks and channels with those of the process."""
        self._swap()
        try:
            yield
        finally:
            self._swap()

    def _swap(self) -> None:
        before = [(owner, name, getattr(owner, name)) for owner, name, _ in self._replaced]
        for owner, name, value in self._replaced:
            setattr(owner, name, value)
        self._replaced = before

    def _wait(self, condition: Callable[[], object], what: str) -> None:
        with self._swapped():
            left_s = self._until_s - self._simulation.now_s
            self._simulation.wait(condition, f"fairway {self._arguments[0]} ends; it waits for {what}", left_s)

    def _wake(self) -> None:
        """What it waits for may have come."""

    def _sleep(self, seconds: float) -> None:
        self._wait_at_most(lambda: False, seconds)

    def _wait_at_most(self, condition: Callable[[], object], seconds: float) -> None:
        over: list[None] = []
        self._simulation.later(seconds, lambda: (over.append(None), self._wake()))
        self._wait(lambda: over or condition(), "a pause to end")

    def _records_of(self, place: str) -> list[str]:
        name, _, port = place.rpartition(":")
        return [f"{each}:{port}" for each in self._host.links.provider.records.get(f"{name}.", ())] or [place]

    def _probe(self, place: str) -> None:
        self._dial(place).close()

    def _dial_join_port(self, host: str, port: int) -> BlockingSocket:
        return BlockingSocket(self._dial(host_port_text(host, port)), self._wait_at_most, self._wake)

    def _dial(self, place: str) -> End:
        answers: list[End | OSError] = []

        def answer(what: End | OSError) -> None:
            answers.append(what)
            self._wake()

        where = (None, place) if place.startswith("/") else connection.host_port(place)
        dial = Dial(self._owner, *where, lambda end: answer(end or error_of(errno.ECONNREFUSED)))
        self._simulation.later(connection.CONNECT_SECONDS_MAX, lambda: answer(TimeoutError("timed out")))
        self._wait(lambda: answers, f"a connection to {place}")
        dial.cancelled = True
        if isinstance(answers[0], OSError):
            raise answers[0]
        return answers[0]

    def _open(self, target: connection.Target, place: str) -> BlockingChannel:
        options: list[tuple[str, Any]] = [*connection.OPTIONS, ("grpc.ssl_target_name_override", API_NAME)]
        if place.startswith("/"):
            channel = BlockingChannel(self._owner, f"unix:{place}", None, options)
        else:
            credentials = Credentials(target.pem["ca"], target.pem["certificate"])
            channel = BlockingChannel(self._owner, host_port_text(*connection.host_port(place)), credentials, options)
        channel.wait, channel.on_change = self._wait, self._wake
        self._channels.append(channel)
        return channel


class BackgroundCommand(Command):
    """Goes on while the test does other things. It has a thread, which runs only while the simulation waits for it."""

    def __init__(self, owner: Owner, arguments: Sequence[str], stdin: str) -> None:
        super().__init__(owner, arguments, stdin)
        self._outcome: outcome.Outcome[subprocess.CompletedProcess[str]] | None = None
        self._interrupted = False
        self._its_turn, self._our_turn = threading.Semaphore(0), threading.Semaphore(0)
        self._simulation.process("fairway").at_exit(self._end)
        threading.Thread(target=self._main, daemon=True).start()
        self._our_turn.acquire()

    @property
    def done(self) -> bool:
        return self._outcome is not None

    def result(self) -> subprocess.CompletedProcess[str]:
        """Lets time pass until it has ended."""
        self._simulation.wait(lambda: self.done, f"fairway {self._arguments[0]} ends", COMMAND_S_MAX)
        if isinstance(self._outcome, outcome.Error):
            raise self._outcome.error
        return self._outcome.value

    def interrupt(self) -> None:
        """As Ctrl-C."""
        self._interrupted = True
        self._resume()

    def _end(self) -> None:
        while not self.done:
            self.interrupt()

    def _main(self) -> None:
        self._outcome = outcome.capture(self.run)
        self._our_turn.release()

    def _resume(self) -> None:
        if not self.done:
            self._its_turn.release()
            self._our_turn.acquire()

    def _wake(self) -> None:
        self._simulation.later(0, self._resume)

    def _wait(self, condition: Callable[[], object], what: str) -> None:
        while not condition():
            with self._swapped():
                self._our_turn.release()
                self._its_turn.acquire()
            if self._interrupted:
                self._interrupted = False
                raise KeyboardInterrupt


def _text(content: str) -> io.TextIOWrapper:
    return io.TextIOWrapper(io.BytesIO(content.encode()), "utf-8", write_through=True)


def _content(stream: io.TextIOWrapper) -> str:
    return stream.buffer.getvalue().decode(errors="replace")
