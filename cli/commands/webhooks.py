"""Implements `fairway alert test`."""

from __future__ import annotations

import argparse

from cli.connection import connect
from cli.feature_level import require_level
from cli.printing import output
from connection.failure import EXIT_FAILED, EXIT_OK
from proto import webhooks_pb2
from proto.rules.levels import MONITORING_LEVEL
from spec.webhooks import TYPES

TIMEOUT_S = 60.0  # longer than the leader's timeout for a mail server


def send_test(options: argparse.Namespace) -> int:
    cluster = connect(options)
    operation = "test the receivers of alerts"
    require_level(cluster, operation, MONITORING_LEVEL, "alerts")
    request = webhooks_pb2.TestWebhooksRequest(names=options.names)
    results = cluster.call(operation, lambda control: control.TestWebhooks(request, timeout=TIMEOUT_S)).results
    if options.output == "json":
        output.print_items(results)
    else:
        for result in results:  # a table would truncate the answer
            outcome = "delivered" if result.delivered else "FAILED"
            print(f"{result.name} ({TYPES.format_value(result.type)}): {outcome}, {result.answer}")
    return EXIT_OK if all(result.delivered for result in results) else EXIT_FAILED
