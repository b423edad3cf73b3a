"""Reads the proxy's per-route statistics and its access log. Blocking."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from net.proxy.process import ACCESS_LOG, OWN_LOG, Envoy
from net.proxy.syntax import ANSWERED

LOG_BYTES_MAX = 32 << 20  # per file; one older file is kept
SEARCHED_BYTES_MAX = 2 << 20  # how much of the end of the access log is searched
_PREFIX = "vhost.all.route."
_STATS = "/stats?format=json&usedonly&histogram_buckets=cumulative&filter=upstream_rq_(.xx|time)$"
_SUMS = "/stats?format=prometheus&usedonly&filter=upstream_rq_time$"  # the only format that includes sums
_SUM = re.compile(r"^envoy_(\w+)_upstream_rq_time_sum\{\} (\S+)\n\w+_count\{\} (\d+)$", re.MULTILINE)
_LOCAL_REPLY_STATS = f"/stats?format=json&usedonly&type=Counters&filter=^{ANSWERED}"
_LOCAL_REPLY_NAME = re.compile(rf"{ANSWERED}\.count\.status\.(\d+)\.route\.?(.*)")
Flow = tuple[str, ...]  # service, route, caller


@dataclass
class Counts:
    """Holds a route's counts since the proxy started."""

    by_class: dict[str, int] = field(default_factory=dict)  # by status class, such as "2xx"
    within_ms: dict[int, int] = field(default_factory=dict)  # upper bound -> requests that took at most that long
    sum_ms: float = 0.0  # the total time of those requests

    def since(self, earlier: Counts) -> Counts:
        """Returns the counts since `earlier`, or all counts if the proxy was restarted in between."""
        if any(self.by_class.get(name, 0) < count for name, count in earlier.by_class.items()):
            earlier = Counts()
        return Counts(
            {name: count - earlier.by_class.get(name, 0) for name, count in self.by_class.items()},
            {bound: max(0, count - earlier.within_ms.get(bound, 0)) for bound, count in self.within_ms.items()},
        )


def read_counts(envoy: Envoy) -> dict[Flow, Counts]:
    """Returns the counts by service, route and caller. Raises NetworkError."""
    by_flow: dict[Flow, Counts] = {}
    for entry in envoy.ask(_STATS)["stats"]:
        for stat in entry.get("histograms", [entry]):
            flow, _, suffix = stat["name"].removeprefix(_PREFIX).rpartition(".upstream_rq_")
            counts = by_flow.setdefault(tuple(flow.split("|")), Counts())
            if "buckets" in stat:
                counts.within_ms = {int(bucket["upper_bound"]): int(bucket["cumulative"]) for bucket in stat["buckets"]}
            else:
                counts.by_class[suffix] = stat["value"]
    return by_flow


def read_sums(envoy: Envoy, counts: Mapping[Flow, Counts]) -> None:
    """Fills in `sum_ms`. Raises NetworkError."""
    sums: dict[str, list[tuple[int, float]]] = {}
    for name, sum_ms, count in _SUM.findall(envoy.ask_text(_SUMS)):
        sums.setdefault(name, []).append((int(count), float(sum_ms)))
    for flow, flow_counts in counts.items():
        # This format replaces punctuation with _, so web-1 and web_1 can be told apart only by their counts.
        candidates = sums.get(re.sub(r"\W", "_", _PREFIX + "|".join(flow), flags=re.ASCII), [(0, 0.0)])
        total = max(flow_counts.within_ms.values(), default=0)
        flow_counts.sum_ms = min((abs(count - total), sum_ms) for count, sum_ms in candidates)[1]


def read_answers(envoy: Envoy) -> dict[tuple[str, str], int]:
    """Counts the ingress's own responses by route ("" if none matched) and status. Raises NetworkError."""
    matches = (
        (_LOCAL_REPLY_NAME.fullmatch(stat.get("name", "")), stat) for stat in envoy.ask(_LOCAL_REPLY_STATS)["stats"]
    )
    return {(match[2] if "/" in match[2] else "", match[1]): stat["value"] for match, stat in matches if match}


def is_below(name: str, prefix: str) -> bool:
    """Returns whether a route's name, such as APP/SERVICE/ROUTE, begins with the whole segments of `prefix`."""
    return not prefix or f"{name}/".startswith(f"{prefix}/")


def last_lines(folder: Path, prefix: str, count: int, apps: Collection[str] = ()) -> list[str]:
    """Returns the last access log lines of the routes below `prefix`, limited to `apps` if given."""
    lines: list[str] = []
    with contextlib.suppress(FileNotFoundError), (folder / ACCESS_LOG).open("rb") as file:
        file.seek(max(0, os.fstat(file.fileno()).st_size - SEARCHED_BYTES_MAX))
        for line in reversed(file.read(SEARCHED_BYTES_MAX).decode(errors="replace").split("\n")):
            with contextlib.suppress(ValueError, KeyError, TypeError):  # the first and last lines may be truncated
                route = json.loads(line)["route"]
                if is_below(route, prefix) and (not apps or str(route).rsplit("/", 2)[0] in apps):
                    lines.append(line)
            if len(lines) >= count:
                break
    return lines[::-1]


def rotate_logs(folder: Path) -> None:
    """Rotates logs by copying and truncating, since the proxy may not create files in the folder."""
    for path in (folder / ACCESS_LOG, folder / OWN_LOG):
        if path.exists() and path.stat().st_size > LOG_BYTES_MAX:
            try:
                shutil.copy(path, f"{path}.1")
            finally:
                os.truncate(path, 0)
