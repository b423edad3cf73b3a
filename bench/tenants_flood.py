"""Floods the API as the holder of FAIRWAY_TOKEN, until its input ends.

It prints an empty line after its first answer, and the number of answers at the end.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import os
import sys
import threading
from collections.abc import Callable, Iterator

from bench.fairway_side import IMAGE
from bench.size import sized
from cli.connection import connect
from connection.cluster import Cluster
from connection.failure import CommandFailed
from proto import control_pb2 as control

FIRST_ANSWER_SECONDS_MAX = 120.0
REPLICAS = 2  # the replica count of each app that `deploys` redeploys in a loop
CHATTY = "chatty"  # the app whose logs are followed


def calls(cluster: Cluster, _number: int) -> Iterator[object]:
    while True:
        # `ask` returns a gRPC stub. Its argument names the operation in error messages.
        yield cluster.ask("list").ListTasks(control.ListTasksRequest(all=True))


def deploys(cluster: Cluster, number: int) -> Iterator[object]:
    request = control.DeployAppRequest(app=control.AppSpec(name=f"flood-{number}"))
    request.app.networks["default"].SetInParent()
    service = request.app.services["web"]
    service.replicas = REPLICAS
    service.container.image = IMAGE
    service.networks.append("default")
    service.container.command.values.extend(["sleep", "1000000"])
    while True:
        service.container.environment["ROUND"] = os.urandom(4).hex()
        yield cluster.ask("deploy").DeployApp(request)


def logs(cluster: Cluster, _number: int) -> Iterator[object]:
    request = control.LogsRequest(target=CHATTY, follow=True, tail_lines=100)
    return cluster.stream("logs", lambda stub: stub.Logs(request))


# Maps each kind of flood to its generator and its number of threads. A thread calls again as soon as it has a reply.
KINDS: dict[str, tuple[Callable[[Cluster, int], Iterator[object]], int]] = {
    "calls": (calls, sized(32, 2)),
    "deploys": (deploys, sized(4, 1)),
    "logs": (logs, sized(150, 2)),
}


def main(kind: str) -> None:
    cluster = connect(argparse.Namespace(context=None, socket=None))
    reply_counter = itertools.count()
    cluster.read("connect").ListApps(control.ListAppsRequest())
    work, threads = KINDS[kind]
    answered = threading.Event()

    def flood(number: int) -> None:
        while True:
            with contextlib.suppress(CommandFailed):
                for _ in work(cluster, number):
                    next(reply_counter)
                    answered.set()

    for number in range(threads):
        threading.Thread(target=flood, args=(number,), daemon=True).start()
    if not answered.wait(FIRST_ANSWER_SECONDS_MAX):
        os._exit(1)
    print(flush=True)
    sys.stdin.read()
    print(next(reply_counter), flush=True)
    os._exit(0)  # skips the interpreter's shutdown, since the threads are still in the middle of calls


if __name__ == "__main__":
    main(sys.argv[1])
