"""Implements `fairway network firewall`, which says whether published ports obey the hosts' firewalls."""

from __future__ import annotations

import argparse

from cli.connection import connect
from cli.printing import output
from connection.failure import EXIT_OK
from proto.host_firewall_pb2 import SetHostFirewallRequest


def run(options: argparse.Namespace) -> int:
    request = SetHostFirewallRequest(obey=options.mode == "obey")
    reply = connect(options).ask("set the firewall mode", repeatable=True).SetHostFirewall(request)
    for warning in reply.warnings:
        output.warn(warning)
    if options.output == "json":
        output.print_json(output.plain(reply))
    elif reply.obeys:
        print("Each host's firewall decides who reaches published ports. `fairway doctor` lists the open ones.")
    else:
        print("Published ports bypass the hosts' firewalls, and are open to the network.")
    return EXIT_OK
