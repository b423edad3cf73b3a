"""An upstream DNS server on loopback, with scripted replies."""

from __future__ import annotations

import contextlib
import random
import socket
import struct
from collections.abc import Callable
from functools import partial

import trio
import trio.testing

from net.dns import messages as message
from net.dns.messages import Query

FIRST, SECOND = "127.0.53.1", "127.0.53.2"
_random = random.SystemRandom()
Reply = Callable[[Query, bool], bytes | None]


def addresses(address: str, ttl_seconds: int = 60) -> Reply:
    return lambda query, tcp: message.write_response(query, 0, [message.address_record(address, ttl_seconds)])


def code(number: int) -> Reply:
    return lambda query, tcp: message.write_response(query, number)


def silence(query: Query, tcp: bool) -> bytes | None:
    return None


class FakeServer:
    """Answers what its `reply` says, over UDP and TCP."""

    def __init__(self, reply: Reply) -> None:
        self.reply = reply
        self.asked: list[Query] = []
        self.ports: set[int] = set()
        self.raw: Callable[[bytes], bytes] = lambda data: data
        self.may_answer = trio.Event()
        self.may_answer.set()

    async def serve(self, address: str, port: int, task_status: trio.TaskStatus[None]) -> None:
        datagrams = trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_DGRAM)
        await datagrams.bind((address, port))
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(trio.serve_tcp, self._serve_stream, port, host=address))
            task_status.started()
            with datagrams:
                while True:
                    data, peer = await datagrams.recvfrom(4096)
                    await self.may_answer.wait()
                    self.ports.add(peer[1])
                    if (answer := self._answer(data, False)) is not None:
                        await datagrams.sendto(self.raw(answer), peer)

    async def _serve_stream(self, stream: trio.SocketStream) -> None:
        data = bytes(await stream.receive_some(4096))[2:]
        if (answer := self._answer(data, True)) is not None:
            await stream.send_all(struct.pack(">H", len(answer)) + answer)

    def _answer(self, data: bytes, tcp: bool) -> bytes | None:
        query = message.read_query(data)
        self.asked.append(query)
        return self.reply(query, tcp)


def free_port(*addresses: str) -> int:
    """By UDP and by TCP, and none that the kernel gives to those who ask for any: another program may have it soon."""
    for port in _random.sample(range(10_000, 32_768), 100):
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
                for address in addresses:
                    stack.enter_context(socket.socket(socket.AF_INET, kind)).bind((address, port))
            return port
    raise AssertionError(f"no free port at {addresses}")
