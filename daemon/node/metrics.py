"""Implements counters, gauges and histograms with a bounded number of label sets.

The output is Prometheus text format 0.0.4 (https://prometheus.io/docs/instrumenting/exposition_formats/).
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import trio

# The limit per metric, enough for several label sets for each of 5,000 hosts. Further ones are counted together
# under OTHER, and left out of a gauge.
LABEL_SETS_MAX = 32_768
LINES_AT_ONCE_MAX = 1_000  # how many lines are written before the event loop gets a turn
OTHER = "other"
LATENCY_BUCKETS_SECONDS = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0)

Labels = tuple[str, ...]


class Owner(NamedTuple):
    """Names the tenant and app whose viewers see a sample.

    A sample without a tenant is shown only to those who may view the whole cluster.
    """

    tenant: str = ""
    app: str = ""


Visible = Callable[[Owner], bool]


class Sample(NamedTuple):
    """Holds one line of output. `suffix` is appended to the metric's name."""

    labels: Mapping[str, str]
    value: float
    suffix: str = ""
    owner: Owner = Owner()


@dataclass(frozen=True)
class Family:
    """Holds a metric with all its samples."""

    name: str
    kind: str  # "counter", "gauge", "histogram"
    help: str
    samples: Sequence[Sample]


Collector = Callable[[], Iterable[Family]]


def family(name: str, help: str, samples: Sequence[Sample]) -> Family:
    """Returns a counter if `name` ends in _total, else a gauge."""
    return Family(name, "counter" if name.endswith("_total") else "gauge", help, samples)


@dataclass
class Metric:
    """Stores a counter or gauge by label values, in the order of `labels`. A `Registry` creates it."""

    name: str
    kind: str
    help: str
    labels: Sequence[str] = ()
    _values: dict[Labels, float] = field(default_factory=dict)

    def add(self, *values: str, amount: float = 1.0) -> None:
        """Adds `amount`. `values` has one value for each label."""
        key = self._key(values)
        self._values[key] = self._values.get(key, 0.0) + amount

    def set(self, value: float, *values: str) -> None:
        if self._key(values) == values:
            self._values[values] = value

    def forget(self, *values: str) -> None:
        """Drops one set of labels."""
        self._values.pop(values, None)

    def family(self) -> Family:
        samples = [Sample(dict(zip(self.labels, key, strict=True)), value) for key, value in self._values.items()]
        return Family(self.name, self.kind, self.help, samples)

    def _key(self, values: Labels) -> Labels:
        if len(values) != len(self.labels):
            raise ValueError(f"metric {self.name} has the labels {tuple(self.labels)}, not {len(values)} values")
        return values if values in self._values or len(self._values) < LABEL_SETS_MAX else (OTHER,) * len(values)


@dataclass
class Histogram:
    """Counts the observations up to each bound in `buckets`."""

    name: str
    help: str
    labels: Sequence[str]
    buckets: Sequence[float]
    _counts: dict[Labels, list[int]] = field(default_factory=dict)
    _sums: dict[Labels, float] = field(default_factory=dict)

    def observe(self, value: float, *values: str) -> None:
        key = values if values in self._counts or len(self._counts) < LABEL_SETS_MAX else (OTHER,) * len(values)
        counts = self._counts.setdefault(key, [0] * (len(self.buckets) + 1))
        counts[bisect_left(self.buckets, value)] += 1
        self._sums[key] = self._sums.get(key, 0.0) + value

    def family(self) -> Family:
        samples = []
        for key, counts in self._counts.items():
            labels = dict(zip(self.labels, key, strict=True))
            total = 0
            for bound, count in zip((*self.buckets, math.inf), counts, strict=True):
                total += count
                samples.append(Sample({**labels, "le": _number(bound)}, total, "_bucket"))
            samples += [Sample(labels, self._sums[key], "_sum"), Sample(labels, total, "_count")]
        return Family(self.name, "histogram", self.help, samples)


class Registry:
    """Holds all metrics of one daemon."""

    def __init__(self) -> None:
        self._collectors: list[Collector] = []
        self._refreshers: list[Callable[[], Awaitable[None]]] = []
        self._names: set[str] = set()

    def counter(self, name: str, help: str, labels: Sequence[str] = ()) -> Metric:
        """Registers a counter, whose `name` must end in _total."""
        return self._metric(Metric(name, "counter", help, labels))

    def gauge(self, name: str, help: str, labels: Sequence[str] = ()) -> Metric:
        return self._metric(Metric(name, "gauge", help, labels))

    def histogram(
        self, name: str, help: str, labels: Sequence[str] = (), buckets: Sequence[float] = LATENCY_BUCKETS_SECONDS
    ) -> Histogram:
        self._claim(name)
        histogram = Histogram(name, help, labels, buckets)
        self._collectors.append(lambda: (histogram.family(),))
        return histogram

    def collect(self, collector: Collector) -> None:
        """Registers a collector that is called at each scrape, for values that are kept elsewhere."""
        self._collectors.append(collector)

    def before_reading(self, refresh: Callable[[], Awaitable[None]]) -> None:
        """Registers `refresh` to run before each scrape, for values too slow to collect on the event loop."""
        self._refreshers.append(refresh)

    async def read(self, visible: Visible = lambda _: True) -> str:
        for refresh in self._refreshers:
            await refresh()
        lines = []
        for line in self._lines(visible):
            lines.append(line)
            if len(lines) % LINES_AT_ONCE_MAX == 0:
                await trio.lowlevel.checkpoint()
        return "".join(lines)

    def text(self) -> str:
        """Returns all metrics as text, without refreshing them."""
        return "".join(self._lines(lambda _: True))

    def _lines(self, visible: Visible) -> Iterator[str]:
        sees_all = visible(Owner())
        # All families are collected first, because the data that collectors read may change while the lines are
        # written.
        families = [metric_family for collector in self._collectors for metric_family in collector()]
        for metric_family in families:
            samples = (
                metric_family.samples
                if sees_all
                else [sample for sample in metric_family.samples if visible(sample.owner)]
            )
            if samples or sees_all:
                yield from _lines(metric_family, samples)

    def _metric(self, metric: Metric) -> Metric:
        self._claim(metric.name)
        self._collectors.append(lambda: (metric.family(),))
        return metric

    def _claim(self, name: str) -> None:
        if name in self._names:
            raise ValueError(f"there is a metric {name} already")
        self._names.add(name)


def _lines(metric_family: Family, samples: Sequence[Sample]) -> Iterator[str]:
    help_text = metric_family.help.replace("\\", "\\\\").replace("\n", "\\n")
    yield f"# HELP {metric_family.name} {help_text}\n# TYPE {metric_family.name} {metric_family.kind}\n"
    for sample in samples:
        pairs = ",".join([f'{name}="{_escaped(value)}"' for name, value in sample.labels.items()])
        labels = f"{{{pairs}}}" if pairs else ""
        yield f"{metric_family.name}{sample.suffix}{labels} {_number(sample.value)}\n"


def _escaped(value: str) -> str:
    return value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def _number(value: float) -> str:
    if math.isnan(value):
        return "NaN"
    if math.isinf(value):
        return "+Inf" if value > 0 else "-Inf"
    return str(int(value)) if value == int(value) and abs(value) < 2**53 else repr(float(value))
