"""Implements `cluster rotate-ca`, `cluster rotate-key` and `cluster rotation`.

A rotation replaces the cluster's CA, the cluster key that encrypts stored secrets, or both.
"""

from __future__ import annotations

import argparse
import secrets
import sys
import time
from collections.abc import Iterator

from cli.connection import connect
from cli.durations import option_duration_ms
from cli.printing import humanize, output
from cli.progress.waiting import Wait, waiting
from connection import contexts
from connection.cluster import Cluster
from connection.failure import CommandFailed
from proto.formats import keys
from proto.rotation_pb2 import GetRotationReply, GetRotationRequest, Rotation, StartRotationRequest

QUIET_SECONDS = 1.5  # the hosts that a phase waits for are printed only after it has run this long
NAMES_SHOWN_MAX = 20
AFTER_THEFT = "After a theft, run: fairway cluster rotate-ca --stolen"
PHASES = {
    Rotation.PHASE_TRUST: "Phase 1 of 3: hosts learn the new {}",
    Rotation.PHASE_RENEW: "Phase 2 of 3: everything moves to the new {}",
    Rotation.PHASE_DROP: "Phase 3 of 3: hosts drop the old {}",
}


def rotate_ca(options: argparse.Namespace) -> int:
    return _rotate(options, "replace the CA", StartRotationRequest(ca=True, key=options.stolen, stolen=options.stolen))


def rotate_key(options: argparse.Namespace) -> int:
    return _rotate(options, "replace the cluster key", StartRotationRequest(key=True))


def status(options: argparse.Namespace) -> int:
    return _show(options, connect(options), "show the rotation")


def _rotate(options: argparse.Namespace, operation: str, request: StartRotationRequest) -> int:
    timeout_ms = option_duration_ms("--timeout", options.timeout)
    request.request_id = secrets.token_hex(13)
    request.skip_nodes.extend(options.skip)
    cluster = connect(options)
    number = _start(cluster, operation, request)
    if not options.detach:
        with waiting(cluster, operation, timeout_ms, "It continues; see: fairway cluster rotation") as wait:
            _wait(wait, operation, number)
    return _show(options, cluster, operation)


def _start(cluster: Cluster, operation: str, request: StartRotationRequest) -> int:
    """Starts a rotation and returns its number.

    When the CA is replaced, an operator's context gets a new key, since the old one may have been stolen too.
    """
    cluster.open(operation)
    folder = cluster.target.folder
    name = cluster.target.context
    key = keys.new_private_key()
    if request.ca and folder is not None and cluster.target.refresh is None and cluster.target.pem:
        try:
            contexts.require_renewable(folder, name)
            request.operator_request_pem = keys.certificate_request_pem(key)
        except CommandFailed as failure:
            if request.stolen:
                raise CommandFailed(operation, f"context {name} could not take a new key: {failure}") from failure
    reply = Wait(cluster).ask(lambda: cluster.read(operation).StartRotation(request))
    if reply.was_running:
        _print_progress("A rotation is running already.")
    if reply.operator_certificate_pem and folder is not None:
        pem = {"certificate": reply.operator_certificate_pem, "key": keys.private_key_pem(key), "ca": reply.ca_pem}
        contexts.renew_pem(folder, name, pem)
    return reply.rotation.number


def _wait(wait: Wait, operation: str, number: int) -> None:
    cluster = wait.cluster
    phase = Rotation.PHASE_UNSPECIFIED
    phase_since_s = 0.0
    last_printed = ""
    for reply in wait.poll(lambda: cluster.read(operation).GetRotation(GetRotationRequest())):
        if reply.rotation.number != number or reply.rotation.phase == Rotation.PHASE_DONE:
            return
        if reply.rotation.phase != phase:
            phase = reply.rotation.phase
            phase_since_s = time.monotonic()
            _print_progress(f"{_phase(reply.rotation)}.")
            cluster.reconnect()  # reconnecting updates the stored context
        waiting_text = _format_waiting(reply)
        if waiting_text not in ("", last_printed) and time.monotonic() - phase_since_s > QUIET_SECONDS:
            _print_progress(f"  {waiting_text}")
            last_printed = waiting_text
        hint = f" {waiting_text} To go on without a host, repeat the command with --skip HOST." if waiting_text else ""
        wait.unfinished = f"it continues.{hint}"


def _show(options: argparse.Namespace, cluster: Cluster, operation: str) -> int:
    reply = cluster.read(operation).GetRotation(GetRotationRequest(exposed=True))
    return output.print_result(options, reply, "\n".join([*_summary(reply), *_format_exposed(reply)]))


def _summary(reply: GetRotationReply) -> Iterator[str]:
    rotation = reply.rotation
    if rotation.phase in PHASES:
        yield f"{_phase(rotation)}. See: fairway cluster rotation"
        yield from filter(None, [_format_waiting(reply)])
    for label, unix_ms in (
        ("CA:         ", rotation.ca_replaced_unix_ms),
        ("Cluster key:", rotation.key_replaced_unix_ms),
    ):
        yield f"{label} {f'replaced {humanize.timestamp(unix_ms)}' if unix_ms else 'never replaced'}"
    if reply.absent_nodes and rotation.number:
        yield f"Not waited for: {_format_names(list(reply.absent_nodes))}. They catch up unless you remove them."
    if rotation.stolen:
        yield "This rotation also ends all join tokens and other operators' contexts, and replaces the CA of routes."
    elif rotation.key and not rotation.ca:
        yield f"This rotation does not replace the CA: a thief would still have its key. {AFTER_THEFT}"
    elif rotation.ca:
        still_valid = (
            "join tokens and operators' contexts" if rotation.key else "the cluster key, join tokens and contexts"
        )
        yield f"This rotation leaves {still_valid} valid. {AFTER_THEFT}"


def _format_exposed(reply: GetRotationReply) -> Iterator[str]:
    """Lists the credentials that a thief of the cluster's state could have read, each with its remedy."""
    if reply.exposed:
        yield "\nIf a voter or a backup was stolen, these are exposed:"
    for exposure in reply.exposed:
        yield f"  {exposure.kind}: {_format_names(list(exposure.names), exposure.count)}"
        yield f"    {exposure.remedy}"


def _phase(rotation: Rotation) -> str:
    replaced_items = [name for name, is_replaced in (("CA", rotation.ca), ("cluster key", rotation.key)) if is_replaced]
    return PHASES[rotation.phase].format(" and ".join(replaced_items))


def _format_waiting(reply: GetRotationReply) -> str:
    return f"Waiting for {_format_names(list(reply.waiting_for), separator='; ')}." if reply.waiting_for else ""


def _format_names(names: list[str], count: int = 0, separator: str = ", ") -> str:
    omitted_count = max(count, len(names)) - NAMES_SHOWN_MAX
    return separator.join(names[:NAMES_SHOWN_MAX]) + (
        f" and {omitted_count} more (see -o json)" if omitted_count > 0 else ""
    )


def _print_progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
