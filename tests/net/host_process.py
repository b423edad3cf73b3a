"""One host of a test: a process in a network namespace of its own that runs the real `Network`.

Receives (method, arguments) from the test, and answers each with (whether it worked, result or traceback).
"""

from __future__ import annotations

import ctypes
import importlib
import logging
import os
import sys
import traceback
from multiprocessing.connection import Connection
from operator import attrgetter
from pathlib import Path

import trio

from net import ipv6_support
from net.network import Network


def main(test: Connection, folder: Path, prefix: str, upstream: list[str], environment: dict[str, str]) -> None:
    os.environ.clear()
    os.environ.update(environment)
    logging.basicConfig(level=logging.WARNING, stream=sys.stderr)
    if ctypes.CDLL(None, use_errno=True).unshare(0x40000000):
        raise OSError(ctypes.get_errno(), "unshare")
    if "FAIRWAY_TEST_WITHOUT_IPV6" in os.environ:
        ipv6_support.MARK = Path("/proc/net/no_if_inet6")
    test.send((True, "in its namespace"))
    again = test.recv() == "start"
    while again:
        again = trio.run(run, test, folder, prefix, upstream)


async def run(test: Connection, folder: Path, prefix: str, upstream: list[str]) -> bool:
    """Returns whether it is to be started again."""
    async with trio.open_nursery() as nursery:
        network = Network(folder / "state", folder / "run", prefix, upstream)
        await nursery.start(network.run)
        test.send((True, "running"))
        again = await serve(test, network)
        nursery.cancel_scope.cancel()
    return again


def set_constant(module: str, name: str, value: object) -> object:
    """Returns the value that it had."""
    found = importlib.import_module(module)
    before = getattr(found, name)
    setattr(found, name, value)
    return before


async def serve(test: Connection, network: Network) -> bool:
    while True:
        await trio.lowlevel.wait_readable(test)
        try:
            asked = test.recv()
        except EOFError:
            return False
        if asked == "restart":
            return True
        method, arguments = asked
        try:
            result = set_constant if method == "set_constant" else attrgetter(method)(network)
            if callable(result):
                result = result(*arguments)
            if hasattr(result, "__await__"):
                result = await result
            test.send((True, result))
        except Exception:
            test.send((False, traceback.format_exc()))
