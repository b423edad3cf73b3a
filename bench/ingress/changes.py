"""Measures how long a change to one of many routes takes to reach every host."""

from __future__ import annotations

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import grpc

from bench.fairway_side import FairwaySide
from bench.ingress.load import LoadTarget
from bench.programs import WAIT_SECONDS_MAX, wait
from bench.size import sized
from lab.layout import LabError
from proto import control_pb2, control_pb2_grpc

ROUTES = sized(200, 5)
SECONDS_MAX = 60.0  # for all changes; the report says how many were made
POLL_SECONDS = 0.005
_HEADER = "x-change"


def change_times(
    side: FairwaySide, app: control_pb2.AppSpec, hosts: Sequence[LoadTarget], count: int
) -> dict[str, list[float]]:
    """Returns the milliseconds until the last host serves each change, from the "commit" and from the "call".

    The call counts from its start. The commit counts from the leader's proposal, so it includes replication.
    """
    routes = app.services["near"].http.routes
    while len(routes) < ROUTES:
        routes.add(hosts=[f"site-{len(routes)}.test"])
    plain = [route for route in routes if not route.HasField("tls")]
    found: dict[str, list[float]] = {"commit": [], "call": []}
    deadline = time.monotonic() + SECONDS_MAX
    with (
        grpc.insecure_channel(f"unix:{side.lab.socket('host-1')}") as channel,
        ThreadPoolExecutor(len(hosts)) as threads,
    ):
        control = control_pb2_grpc.ControlStub(channel)
        for number in range(count + 1):
            route = plain[number % len(plain)]
            route.response_headers.set[_HEADER] = str(number)
            called = time.time()
            try:
                reply = control.DeployApp(control_pb2.DeployAppRequest(app=app), timeout=WAIT_SECONDS_MAX)
            except grpc.RpcError as error:
                raise LabError(f"change {number} failed: {error}") from error
            # Polling during the call would take CPU from the leader.
            watching = [threads.submit(_seen_at, way, route.hosts[0], str(number)) for way in hosts]
            seen = max(future.result() for future in watching)
            proposed = reply.app.meta.updated_unix_ms / 1000
            if not called - 0.001 <= proposed <= seen:
                raise LabError(f"change {number} has a time outside its call; was the clock set?")
            if number:  # the first one adds the routes
                found["commit"].append((seen - proposed) * 1000)
                found["call"].append((seen - called) * 1000)
                if time.monotonic() > deadline:
                    break
    return found


def _seen_at(way: LoadTarget, host: str, value: str) -> float:
    with closing(way.connect(host)) as connection:

        def changed() -> bool:
            connection.request("GET", "/")
            response = connection.getresponse()
            response.read()
            return response.status == 200 and response.getheader(_HEADER) == value

        wait(changed, f"change {value} at {way.address}", poll_seconds=POLL_SECONDS)
        return time.time()
