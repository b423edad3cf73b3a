"""Implements `audit`, which prints the audit log, and `audit retention`, which limits its age and size."""

from __future__ import annotations

import argparse
import json
import sys
import time

from cli.connection import connect
from cli.durations import option_duration_ms, since_unix_ms
from cli.printing import humanize, output
from cli.progress.streams import follow
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import audit_pb2
from spec.audit import BYTES_MAX, record_fields, record_line, retention_problem
from spec.formatting import bytes_text, duration_text
from spec.values import size_bytes


def audit(options: argparse.Namespace) -> int:
    now_unix_ms = time.time_ns() // 1_000_000
    request = audit_pb2.ListAuditRequest(
        follow=options.follow,
        since_unix_ms=since_unix_ms(options.since, now_unix_ms),
        until_unix_ms=since_unix_ms(options.until, now_unix_ms, "--until"),
        user=options.user,
        app=options.app,
        refused=options.refused,
    )
    has_records = False
    for page in follow(connect(options), "read the audit log", lambda stub: stub.ListAudit(request), again=True):
        request.after_revision = page.revision
        has_records = has_records or bool(page.records)
        for record in page.records:
            if options.output == "json":
                print(json.dumps(record_fields(record)), flush=True)
            else:
                print(f"{humanize.timestamp(record.unix_ms)}  {record_line(record)}", flush=True)
    if not has_records and options.output != "json":
        print("No records match.", file=sys.stderr)
    return EXIT_OK


def retention(options: argparse.Namespace) -> int:
    request = audit_pb2.AuditRetention(
        age_ms_max=option_duration_ms("--age", options.age, needs_unit=True) if options.age else 0,
        bytes_max=_size_bytes(options.size),
    )
    operation = "set the retention of the audit log"
    if problem := retention_problem(request):
        raise CommandFailed(operation, problem, EXIT_USAGE)
    cluster = connect(options)
    if options.age or options.size:
        reply = cluster.ask(operation).SetAuditRetention(request)
    else:
        reply = cluster.read("read the retention of the audit log").GetAuditRetention(
            audit_pb2.GetAuditRetentionRequest()
        )
    if options.output == "json":
        output.print_json(output.plain(reply))
        return EXIT_OK
    limits = duration_text(reply.retention.age_ms_max), bytes_text(reply.retention.bytes_max)
    oldest_time = humanize.timestamp(reply.oldest_unix_ms) if reply.record_count else "-"
    row = (*limits, str(reply.record_count), bytes_text(reply.size_bytes), oldest_time)
    output.print_table(("MAX AGE", "MAX SIZE", "RECORDS", "SIZE", "OLDEST"), [row])
    return EXIT_OK


def _size_bytes(text: str) -> int:
    """Parses --size, or returns 0 if it is empty.

    An out-of-range size is clamped so that it fits the protobuf field but still fails validation.
    """
    try:
        return min(max(size_bytes(text), 1), BYTES_MAX + 1) if text else 0
    except ValueError as error:
        raise CommandFailed("--size", str(error), EXIT_USAGE) from error
