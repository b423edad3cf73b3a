"""Implements `fairway network grow`, which enlarges the IP ranges of tasks (`host_pool`) and services (`vip_pool`)."""

from __future__ import annotations

import argparse

from cli.connection import connect
from cli.printing import output
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto.address_pools_pb2 import GrowPoolsRequest


def grow(options: argparse.Namespace) -> int:
    operation = "grow the address pools"
    if not options.address_pool and not options.vip_pool:
        raise CommandFailed(operation, "give --address-pool or --vip-pool; `fairway status` shows both", EXIT_USAGE)
    request = GrowPoolsRequest(host_pool=options.address_pool, vip_pool=options.vip_pool, force=options.force)
    reply = connect(options).ask(operation, repeatable=True).GrowPools(request)
    for warning in reply.warnings:
        output.warn(warning)
    if options.output == "json":
        output.print_json(output.plain(reply))
    else:
        pools = reply.network
        print(f"Tasks use {pools.host_pool}, enough for {reply.host_count_max} hosts; services use {pools.vip_pool}.")
    return EXIT_OK
