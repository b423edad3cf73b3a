"""Measures how long a change to one of many routes takes to reach every host.

A "side" is a system under test, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import grpc

from bench.fairway_side import FairwaySide
from bench.ingress.load import LoadTarget
from bench.programs import WAIT_SECONDS_MAX, wait
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from lab.layout import LabError
from proto import control_pb2, control_pb2_grpc

ROUTES = sized(200, 5)
SECONDS_MAX = 60.0  # time limit for all changes together; the report shows how many were made
POLL_SECONDS = 0.005
_HEADER = "x-change"


def change_times(
    side: FairwaySide, app: control_pb2.AppSpec, hosts: Sequence[LoadTarget], count: int
) -> dict[str, list[float]]:
    """Returns the milliseconds until the last host serves each change, under the keys "commit" and "call".

    "call" is measured from the start of the API call. "commit" is measured from the leader's Raft proposal, so it
    includes replication.
    """
    routes = app.services["near"].http.routes
    while len(routes) < ROUTES:
        routes.add(hosts=[f"site-{len(routes)}.test"])
    plain_routes = [route for route in routes if not route.HasField("tls")]
    delays_ms: dict[str, list[float]] = {"commit": [], "call": []}
    deadline = time.monotonic() + SECONDS_MAX
    with (
        grpc.insecure_channel(f"unix:{side.lab.socket('host-1')}") as channel,
        ThreadPoolExecutor(len(hosts)) as threads,
    ):
        control = control_pb2_grpc.ControlStub(channel)
        for number in range(count + 1):
            route = plain_routes[number % len(plain_routes)]
            route.response_headers.set[_HEADER] = str(number)
            called_s = time.time()
            try:
                reply = control.DeployApp(control_pb2.DeployAppRequest(app=app), timeout=WAIT_SECONDS_MAX)
            except grpc.RpcError as error:
                raise LabError(f"change {number} failed: {error}") from error
            # Polling during the call would take CPU from the leader.
            futures = [threads.submit(_wait_for_change, target, route.hosts[0], str(number)) for target in hosts]
            served_s = max(future.result() for future in futures)
            proposed_s = reply.app.meta.updated_unix_ms / 1000
            if not called_s - 0.001 <= proposed_s <= served_s:
                raise LabError(f"change {number} has a time outside its call; was the clock set?")
            if number:  # the first one adds the routes
                delays_ms["commit"].append((served_s - proposed_s) * 1000)
                delays_ms["call"].append((served_s - called_s) * 1000)
                if time.monotonic() > deadline:
                    break
    return delays_ms


def _wait_for_change(target: LoadTarget, host: str, value: str) -> float:
    """Polls a host until its response has the new header value, and returns that time."""
    with closing(target.connect(host)) as connection:

        def has_changed() -> bool:
            connection.request("GET", "/")
            response = connection.getresponse()
            response.read()
            return response.status == 200 and response.getheader(_HEADER) == value

        wait(has_changed, f"change {value} at {target.address}", poll_seconds=POLL_SECONDS)
        return time.time()
