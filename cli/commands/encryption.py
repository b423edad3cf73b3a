"""Implements `network encryption status`, `set` and `rotate`.

Each set of WireGuard keys has a number, its epoch. `state.sending` is the epoch with which hosts now encrypt, or 0 if
encryption is off. `reply.settled` means that no change is in progress.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import time
from collections.abc import Callable
from itertools import chain

from cli.connection import connect
from cli.durations import option_duration_ms
from cli.printing import humanize, output
from cli.printing.output import print_details
from cli.progress.waiting import waiting
from connection.cluster import Cluster
from connection.failure import EXIT_OK, CommandFailed
from proto import control_pb2, objects_pb2
from proto.rules.paths import inner_pool_clash

ENCRYPTIONS = {
    "none": objects_pb2.ENCRYPTION_NONE,
    "wireguard": objects_pb2.ENCRYPTION_WIREGUARD,
}
POLL_SECONDS = 0.25


def status(options: argparse.Namespace) -> int:
    reply = _get(connect(options), "show the encryption")
    _show(options, reply)
    return EXIT_OK


def change(options: argparse.Namespace) -> int:
    request = control_pb2.UpdateEncryptionRequest(encryption=ENCRYPTIONS[options.encryption])
    if options.key_age:
        request.key_age_ms_max = option_duration_ms("--key-age", options.key_age)
    return _update(options, "change the encryption", request, lambda reply: reply.settled)


def rotate(options: argparse.Namespace) -> int:
    cluster = connect(options)
    old_epoch = _get(cluster, "replace the keys").state.sending

    def is_done(reply: control_pb2.EncryptionReply) -> bool:
        return reply.settled and reply.state.sending != old_epoch

    return _update(options, "replace the keys", control_pb2.UpdateEncryptionRequest(rotate=True), is_done)


def _update(
    options: argparse.Namespace,
    operation: str,
    request: control_pb2.UpdateEncryptionRequest,
    is_done: Callable[[control_pb2.EncryptionReply], bool],
) -> int:
    timeout_ms = option_duration_ms("--timeout", options.timeout)
    cluster = connect(options)
    if request.encryption == objects_pb2.ENCRYPTION_WIREGUARD:
        _warn_of_clash(cluster, operation)
    reply = cluster.ask(operation).UpdateEncryption(request)
    if not options.detach:
        reply = _wait(cluster, operation, reply, is_done, timeout_ms)
    _show(options, reply)
    return EXIT_OK


def _warn_of_clash(cluster: Cluster, operation: str) -> None:
    """Warns if a host's address clashes with the tunnel's address pool. A failure to list the hosts is ignored."""
    with contextlib.suppress(CommandFailed):
        nodes = cluster.read(operation).GetCluster(control_pb2.GetClusterRequest()).nodes
        if clash := next(filter(None, (inner_pool_clash(node.meta.name, node.address) for node in nodes)), ""):
            output.warn(f"{clash}; other hosts may no longer reach it")


def _wait(
    cluster: Cluster,
    operation: str,
    first_reply: control_pb2.EncryptionReply,
    is_done: Callable[[control_pb2.EncryptionReply], bool],
    timeout_ms: int,
) -> control_pb2.EncryptionReply:
    """Polls until `done` accepts a reply, and returns that reply. Prints each new step to standard error."""
    last_summary = ""
    with waiting(cluster, operation, timeout_ms, "It continues; see: fairway network encryption status") as wait:
        for reply in chain([first_reply], wait.poll(lambda: _get(cluster, operation), POLL_SECONDS)):
            if is_done(reply):
                break
            if reply.summary != last_summary:
                last_summary = reply.summary
                wait.unfinished = f"it continues: {last_summary}"
                print(_sentence(last_summary), file=sys.stderr, flush=True)
    return reply


def _get(cluster: Cluster, operation: str) -> control_pb2.EncryptionReply:
    request = control_pb2.GetEncryptionRequest()
    return cluster.read(operation).GetEncryption(request)


def _show(options: argparse.Namespace, reply: control_pb2.EncryptionReply) -> None:
    if options.output == "json":
        output.print_json(output.plain(reply))
        return
    state = reply.state
    now_unix_ms = time.time_ns() // 1_000_000
    desired_mode = humanize.enum(objects_pb2.Encryption.DESCRIPTOR, reply.wanted)
    rows = [
        ("Wanted", desired_mode),
        ("Now", _sentence(reply.summary)),
        (
            "Keys",
            f"{humanize.age(state.sending_since_unix_ms, now_unix_ms)} old, replaced after "
            f"{humanize.duration(reply.key_age_ms_max)}"
            if state.sending
            else "",
        ),
    ]
    print_details(rows, 9)
    print()
    output.print_table(
        ["HOST", "STATE", "KEYS OF EPOCH", "FOLLOWS", "PROBLEM"],
        [
            [
                host.name,
                humanize.enum(objects_pb2.NodeState.DESCRIPTOR, host.state) or "new",
                ", ".join(map(str, host.epochs)) or "-",
                "yes" if host.current else "no",
                host.problem,
            ]
            for host in reply.hosts
        ],
    )


def _sentence(text: str) -> str:
    return text[:1].upper() + text[1:] + "."
