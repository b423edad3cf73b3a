"""Implements `events`, which lists the cluster's events, oldest first."""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

from cli.connection import connect
from cli.durations import since_unix_ms
from cli.printing import humanize, output
from cli.progress.streams import follow
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from connection.plain_text import escape_controls
from proto import control_pb2, objects_pb2

if TYPE_CHECKING:
    from proto.control_pb2_grpc import ControlStub


def events(options: argparse.Namespace) -> int:
    now_unix_ms = time.time_ns() // 1_000_000
    request = control_pb2.ListEventsRequest(
        follow=options.follow,
        app=options.app,
        since_unix_ms=since_unix_ms(options.since, now_unix_ms),
        until_unix_ms=since_unix_ms(options.until, now_unix_ms, "--until"),
    )
    if 0 < request.until_unix_ms < request.since_unix_ms:
        raise CommandFailed("--until", "this is before --since", EXIT_USAGE)
    if 0 < request.until_unix_ms <= now_unix_ms:
        request.follow = False
    last_revision = 0  # a new connection resumes from this revision

    def invoke(control: ControlStub) -> Iterator[objects_pb2.Event]:
        return control.ListEvents(request)

    colour = output.colours(sys.stdout)
    printed_events: set[bytes] = set()  # events of the newest revision, which are sent again after a reconnect
    for event in follow(connect(options), "list events", invoke, again=request.follow):
        if 0 < request.until_unix_ms < event.unix_ms:  # daemons before 0.6.0 ignore `until_unix_ms`
            break
        if event.revision < last_revision:
            continue
        key = event.SerializeToString(deterministic=True)
        if event.revision > last_revision:
            last_revision = event.revision
            request.since_unix_ms = max(1, event.unix_ms)
            printed_events.clear()
        elif key in printed_events:
            continue
        printed_events.add(key)
        if options.output == "json":
            print(json.dumps(output.plain(event)), flush=True)
        else:
            print(f"{event.tenant or 'default':<12}  " * options.all_tenants + render(event, colour), flush=True)
    return EXIT_OK


def render(event: objects_pb2.Event, colour: bool) -> str:
    """Formats an event, such as "2026-01-31T12:00:00.000+0000  task web.1 failed: exit status 3"."""
    summary = " ".join(filter(None, (event.kind, event.subject or event.subject_id, event.action)))
    summary += f" by {event.actor}" if event.actor else ""
    text = f"{humanize.timestamp(event.unix_ms)}  {summary}" + (f": {event.message}" if event.message else "")
    text = escape_controls(text).replace("\n", "\\n")  # a newline would let a message forge another event
    return output.paint(text, "yellow", colour) if event.warning else text
