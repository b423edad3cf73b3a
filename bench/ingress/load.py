"""Load from wrk on one way to the backend, what it costs the proxies, and where their time goes."""

from __future__ import annotations

import http.client
import re
import shutil
import socket
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from bench.ingress.peers import HOST_NAME, from_debian
from bench.process_cost import pss_mb, user_and_kernel_seconds
from bench.programs import WAIT_SECONDS_MAX, output_of
from lab.layout import LabError
from net.netlink.namespaces import within_namespace

CONNECTIONS = 32
_MS = {"us": 0.001, "ms": 1, "s": 1000}


@dataclass(frozen=True)
class Way:
    network: Path  # the client's namespace
    address: str
    port: int
    pids: Sequence[int] = ()  # of the proxies on it

    def connect(self, host: str = HOST_NAME) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection(host)
        connection.auto_open = 0  # it would look up the name, outside the lab
        connection.sock = within_namespace(
            self.network, lambda: socket.create_connection((self.address, self.port), WAIT_SECONDS_MAX)
        )
        return connection

    def answers(self, host: str = HOST_NAME) -> bool:
        try:
            with closing(self.connect(host)) as connection:
                connection.request("GET", "/")
                return connection.getresponse().read().startswith(b"xxx")
        except (OSError, http.client.HTTPException):
            return False

    def wrk(self, seconds: int, cores: str) -> list[str]:
        options = ["-t1", f"-c{CONNECTIONS}", f"-d{seconds}s", "--latency", "--timeout=20s", f"-HHost: {HOST_NAME}"]
        place = ["nsenter", f"--net={self.network}", "taskset", "-c", cores]
        return [*place, *from_debian("usr/bin/wrk"), *options, f"http://{self.address}:{self.port}/"]


def figures(name: str, way: Way, seconds: int, cores: str) -> dict[str, float]:
    """Raises LabError where a request fails: errors are quick, and would look good."""
    before = user_and_kernel_seconds(way.pids)
    said = output_of(way.wrk(seconds, cores), f"wrk through {name}")
    after = user_and_kernel_seconds(way.pids)
    totals = re.search(r"(?s)\b([1-9]\d*) requests in.*Requests/sec: *([\d.]+)", said)
    if not totals or "Non-2xx" in said or "Socket errors" in said:
        raise LabError(f"requests through {name} failed: {said}")
    found = {f"p{rank}": float(time) * _MS[unit] for rank, time, unit in re.findall(r" (50|99)% +([\d.]+)(\w+)", said)}
    user, kernel = ((end - start) / int(totals[1]) * 1e6 for start, end in zip(before, after, strict=True))
    return found | {"rate": float(totals[2]), "user": user, "kernel": kernel, "memory": pss_mb(way.pids)}


def profile(way: Way, seconds: int, cores: str, file: Path) -> str:
    """Shares of the proxy's CPU time by binary, or why there are none.

    `file` gets them by function; Envoy's program is stripped, so there only by address."""
    if not shutil.which("perf"):
        return "none; it needs perf (Debian: linux-perf)"
    data = file.with_suffix(".data")
    record = ["perf", "record", "-NB", "-e", "cpu-clock", "-o", str(data), "-p", ",".join(map(str, way.pids))]
    try:
        output_of([*record, "--", *way.wrk(seconds, cores)], "perf record")
        said = output_of(["perf", "report", "-i", str(data), "--stdio", "-qn", "--sort", "dso,symbol"], "perf report")
    except LabError as error:
        return f"none; {error}"
    finally:
        data.unlink(missing_ok=True)
    file.write_text(re.sub(r" {2,}", "  ", said))
    samples: Counter[str] = Counter()
    for count, binary in re.findall(r"% +(\d+) +(\S+)", said):
        samples[binary] += int(count)
    shares = ", ".join(f"{part} {count / samples.total():.0%}" for part, count in samples.most_common(3))
    return f"{shares} ({samples.total()} samples)"
