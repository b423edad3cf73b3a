"""Implements `host move-volumes`, which moves this host's volumes to another disk."""

from __future__ import annotations

import argparse
import contextlib
import sys
import time
from pathlib import Path

from cli.connection import connect_local
from cli.printing import output
from cli.questions import agrees, asks_first
from connection.cluster import Cluster
from connection.failure import EXIT_TIMED_OUT, CommandFailed
from connection.transport.call_errors import is_unimplemented
from proto.control_pb2 import LocalStatusRequest
from proto.control_pb2_grpc import LocalStub
from proto.volume_folder_pb2 import MoveVolumesReply, MoveVolumesRequest
from spec.formatting import bytes_text, names_text

RESTART_SECONDS_MAX = 120.0
POLL_SECONDS = 0.25
PROGRESS_SECONDS = 5.0  # between two lines
_OPERATION = "move the volumes"


def run(options: argparse.Namespace) -> int:
    host = connect_local(options)
    folder = str(Path(options.folder).absolute())
    plan = _call(host, MoveVolumesRequest(folder=folder, dry_run=True))
    if plan.same_disk:
        output.warn(f"{folder} is on the same disk as {plan.old_folder}; is the new disk mounted?")
    if plan.not_restarted:
        output.warn(f'these tasks have `restart: "no"`, and stay stopped: {", ".join(plan.not_restarted)}')
    effect = f"{bytes_text(plan.size_bytes)} from {plan.old_folder} to {folder}"
    if plan.tasks:
        effect += f", while {names_text([*plan.tasks], 'tasks')} {'is' if len(plan.tasks) == 1 else 'are'} stopped"
    if options.dry_run:
        return output.print_result(options, plan, f"Would copy {effect}.")
    if asks_first(options) and not agrees(f"This copies {effect}.\nMove the volumes?"):
        raise CommandFailed(_OPERATION, "nothing was changed")
    print(f"Copying {effect}.", file=sys.stderr)
    reply = _call(host, MoveVolumesRequest(folder=folder))
    _wait_restarted(host, time.monotonic())
    message = f"The volumes are in {folder}. Once your apps work, delete the old copy: {reply.old_folder}"
    return output.print_result(options, reply, message)


def _call(host: Cluster, request: MoveVolumesRequest) -> MoveVolumesReply:
    """Returns the last reply, and shows the progress until then."""

    def follow(stub: LocalStub) -> MoveVolumesReply:
        reply = MoveVolumesReply()
        shown_s = time.monotonic()
        for reply in stub.MoveVolumes(request):
            if reply.switched:  # the daemon is about to close the connection
                break
            if time.monotonic() >= shown_s + PROGRESS_SECONDS:
                shown_s = time.monotonic()
                print(f"{bytes_text(reply.copied_bytes)} of {bytes_text(reply.size_bytes)}", file=sys.stderr)
        return reply

    try:
        return host.local(_OPERATION, follow)
    except CommandFailed as failure:
        if is_unimplemented(failure.__cause__):
            raise CommandFailed(_OPERATION, "this host's fairwayd is too old for it") from None
        raise


def _wait_restarted(host: Cluster, since_s: float) -> None:
    while (waited_s := time.monotonic() - since_s) < RESTART_SECONDS_MAX:
        time.sleep(POLL_SECONDS)
        with contextlib.suppress(CommandFailed):
            status = host.ask_local(_OPERATION).Status(LocalStatusRequest())
            if status.uptime_ms < waited_s * 1000 and status.phase == "member":
                return
        host.reconnect()
    message = "they are copied and the settings changed, but fairwayd has not come back; see `journalctl -u fairwayd`"
    raise CommandFailed(_OPERATION, message, EXIT_TIMED_OUT)
