"""Implements `network address ls`, which lists the cluster's public IP addresses and DNS names, with their hosts.

An address's hook is the program that moves it or updates its DNS records.
"""

from __future__ import annotations

import argparse

from cli.commands.inspect import fetch
from cli.connection import connect
from cli.printing import output
from proto.cluster_address_pb2 import ClusterAddress
from spec.rehearsal import HELD_BACK


def ls(options: argparse.Namespace) -> int:
    addresses = sorted(fetch(connect(options), "address", "").addresses, key=lambda address: address.meta.name)
    headings = ("NAME", "ADDRESS", "HOOK", "HOSTS", "RECORDS", "MESSAGE")
    return output.print_list(options, addresses, lambda address: address.meta.name, headings, _row)


def _row(address: ClusterAddress) -> tuple[str, ...]:
    """Returns an address's table row.

    `status.held` means that the address is unused because the cluster is a rehearsal (a practice restore of a backup).
    Linked clusters ("regions") can share a DNS name. `note_problem` is then an error with their TXT records, and
    `dark_regions` are those that are left out of the name.
    """
    status = address.status
    messages = [
        HELD_BACK if status.held else "" if status.hosts else "no host can serve it",
        status.hook_problem,
        status.note_problem,
        *(f"waiting for region {name}" for name in status.awaited_regions),
        *(f"region {name} is left out" for name in status.dark_regions),
    ]
    return (
        address.meta.name,
        address.ip or address.dns_name,
        address.hook or "-",
        ", ".join(status.hosts) or "-",
        ", ".join(status.published if address.dns_name else ()) or "-",
        "; ".join(filter(None, messages)) if address.HasField("status") else "starting",
    )
