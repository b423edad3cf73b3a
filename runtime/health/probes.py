"""Runs a task's exec, HTTP, gRPC and TCP probes, which work like those of Kubernetes, for as long as the task runs.

Probes are limited in duration, response size and concurrency per host.
"""

from __future__ import annotations

import logging
import math
import ssl
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace

import trio

from proto.objects_pb2 import Probe
from proto.rules.scraping import without_query
from runtime.errors import NotFound, RuntimeFailure, TimedOut, Unavailable
from runtime.health import http as http_get
from runtime.health import probe_plan
from runtime.health.probe_plan import Kind, ProbeState
from spec.formatting import program_text

log = logging.getLogger(__name__)

AT_ONCE_MAX = 64  # concurrent probes per host
MESSAGE_CHARACTERS_MAX = 300
STATUS_MIN = 200
STATUS_MAX = 399

# connects to a port from within the task's network; raises OSError
Connect = Callable[[int], Awaitable[trio.abc.Stream]]
# (command, timeout_ms) -> (exit code, output); raises RuntimeFailure. See Runtime.run_check.
Execute = Callable[[Sequence[str], int], Awaitable[tuple[int, bytes]]]


@dataclass(frozen=True)
class ProbeTarget:
    """Describes how to reach a task. `address` is the host name used in requests."""

    address: str
    connect: Connect
    execute: Execute
    limiter: trio.CapacityLimiter  # limits concurrency; shared by all probes on the host


async def run_probe(
    kind: Kind,
    probe: Probe,
    target: ProbeTarget,
    report: Callable[[ProbeState, str], None],
    state: ProbeState | None = None,
    holds: bool = True,
) -> None:
    """Probes repeatedly, passing each new state and failure message ("" on success) to `report`.

    With `holds`, a task whose readiness flaps needs more successes to become ready again. Returns when the verdict is
    final or the container is gone. Skips a probe if containerd is unavailable.
    """
    timing = replace(probe_plan.pace_of(kind, probe), holds=holds)
    state = state or ProbeState()
    while True:
        try:
            async with target.limiter:
                failure = await probe_once(probe, target, timing.timeout_ms)
        except NotFound:
            return
        except Unavailable as error:
            log.debug("a probe is left out: %s", error)
        else:
            state = probe_plan.after_probe(kind, timing, state, not failure, int(trio.current_time() * 1000))
            report(state, failure)
            if probe_plan.is_over(kind, state):
                return
        await trio.sleep(probe_plan.wait_ms(kind, timing, state) / 1000)


async def probe_once(probe: Probe, target: ProbeTarget, timeout_ms: int) -> str:
    """Returns a failure message, or "" on success. Propagates containerd's NotFound and Unavailable."""
    message = f"no answer within {timeout_ms} ms"
    # `execute` applies its own timeout, because it can tell a slow command from a slow containerd.
    with trio.move_on_after(math.inf if probe.exec else timeout_ms / 1000):
        try:
            message = await _probe(probe, target, timeout_ms)
        except (NotFound, Unavailable):
            raise
        except TimedOut:
            pass
        except (RuntimeFailure, ssl.SSLError) as error:
            message = str(error)
        except OSError as error:
            message = (error.strerror or str(error)).lower()
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            message = f"the connection broke: {error.__cause__ or error}"
    return f"{_describe_probe(probe)}: {message}"[:MESSAGE_CHARACTERS_MAX] if message else ""


async def _probe(probe: Probe, target: ProbeTarget, timeout_ms: int) -> str:
    if probe.exec:
        code, output = await target.execute(probe.exec, timeout_ms)
        text = output.decode(errors="replace").strip()
        return f"exit code {code}{': ' if text else ''}{text}" if code else ""
    async with await target.connect(_port(probe)) as stream:
        if probe.HasField("http"):
            return await _http(probe, target, stream)
        if probe.HasField("grpc"):
            return await _grpc(probe, target, stream)
    return ""


async def _http(probe: Probe, target: ProbeTarget, tcp_stream: trio.abc.Stream) -> str:
    settings = probe.http
    stream: trio.abc.Stream = http_get.wrap_tls(tcp_stream) if settings.tls else tcp_stream
    headers = [(header.name, header.value) for header in settings.headers]
    status, _ = await http_get.get(stream, f"{target.address}:{settings.port}", settings.path or "/", headers)
    low = settings.status_min or STATUS_MIN
    high = settings.status_max or settings.status_min or STATUS_MAX
    return "" if low <= status <= high else f"HTTP {status}"


async def _grpc(probe: Probe, target: ProbeTarget, tcp_stream: trio.abc.Stream) -> str:
    from runtime.health import grpc as grpc_health  # h2 takes some megabytes, and few tasks need it

    settings = probe.grpc
    stream: trio.abc.Stream = http_get.wrap_tls(tcp_stream, ["h2"]) if settings.tls else tcp_stream
    return await grpc_health.check(stream, f"{target.address}:{settings.port}", settings.service, settings.tls)


def _port(probe: Probe) -> int:
    return probe.http.port or probe.grpc.port or probe.tcp.port


def _describe_probe(probe: Probe) -> str:
    if probe.HasField("http"):
        return f"GET :{probe.http.port}{without_query(probe.http.path) or '/'}"
    if probe.HasField("grpc"):
        return f"gRPC health of {probe.grpc.service or 'the server'} at :{probe.grpc.port}"
    return f"TCP :{probe.tcp.port}" if probe.HasField("tcp") else program_text(probe.exec)
