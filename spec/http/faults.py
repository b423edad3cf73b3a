"""Defines timed experiments in which the proxies delay, fail or slow down requests (`fairway chaos fault`).

A `Field` maps a command-line option to a protobuf field and a value type (spec/table.py). `at` is the option being
checked, and collects its errors.
"""

from __future__ import annotations

from proto.http_pb2 import Fault
from spec.forms import Form
from spec.http.routes import DAY_MS, SHARE
from spec.kinds import Duration, Integer, Size, Text
from spec.problems import KeyPath
from spec.table import Field


def ends_unix_ms(fault: Fault) -> int:
    return fault.meta.created_unix_ms + fault.duration_ms


def _check(fault: Fault, at: KeyPath) -> None:
    if not fault.delay_ms and not fault.abort_status and not fault.bytes_per_second:
        at["delay"].refuse("is missing; give delay, abort or bandwidth")


FAULT = Form(
    Field("service", "service", Text(), "service whose routes and mesh calls are affected"),
    Field("for", "duration_ms", Duration(1000, DAY_MS), "how long the experiment lasts, at most 24h"),
    Field("share", "share_millionths", SHARE, "share of the requests, in percent (default: all)"),
    Field("delay", "delay_ms", Duration(1, 600_000), "delay before a request is passed on"),
    Field("abort", "abort_status", Integer(400, 599), "status to answer with"),
    Field("bandwidth", "bytes_per_second", Size(1024), "bytes per second of each response, such as 64k"),
    needs=("service", "for"),
    rule=_check,
)
