"""Implements `volume why`, and `volume pools`, which lists the folders and devices in which hosts store volumes."""

from __future__ import annotations

import argparse
from collections import Counter

from cli.commands.inspect import fetch
from cli.commands.stored import list_nodes
from cli.connection import connect
from cli.printing import output
from connection.failure import EXIT_OK
from proto.storage_pb2 import ExplainVolumeRequest
from spec.formatting import bytes_text
from spec.volumes.storage import reservations


def why(options: argparse.Namespace) -> int:
    request = ExplainVolumeRequest(volume=options.volume)
    reply = connect(options).read(f"explain volume {options.volume}").ExplainVolume(request)
    if options.output == "json":
        output.print_json(output.plain(reply))
    else:
        print("\n".join(reply.lines))
    return EXIT_OK


def pools(options: argparse.Namespace) -> int:
    cluster = connect(options, all_tenants=True)
    reserved = Counter[tuple[str, str]]()
    for volume in fetch(cluster, "volume", "").volumes:
        reserved.update(dict.fromkeys(reservations(volume), volume.storage.size_bytes))
    pool_usage = [
        (node.meta.name, pool, pool.size_bytes if pool.device and pool_key in reserved else reserved[pool_key])
        for node in list_nodes(cluster)
        for pool in node.description.storage.pools
        for pool_key in [(node.meta.id, pool.name)]
    ]
    if options.output == "json":
        output.print_json(
            [
                {"node": node, **output.plain(pool), "reserved_bytes": reserved_bytes}
                for node, pool, reserved_bytes in pool_usage
            ]
        )
        return EXIT_OK
    rows = [
        (
            node,
            pool.name,
            ", ".join(pool.classes) or "-",
            *map(
                bytes_text,
                (pool.size_bytes, reserved_bytes, max(min(pool.size_bytes - reserved_bytes, pool.free_bytes), 0)),
            ),
            pool.problem or ("raw device" if pool.device else ""),
        )
        for node, pool, reserved_bytes in pool_usage
    ]
    output.print_table(("HOST", "POOL", "CLASSES", "SIZE", "RESERVED", "LEFT", "MESSAGE"), rows)
    return EXIT_OK
