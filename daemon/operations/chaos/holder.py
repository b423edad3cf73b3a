"""Ties a chaos experiment's fault to the lifetime of a helper process, so that no fault ever has to be undone.

The process holds the descriptor of a firewall table or an unlinked file, or has busy children. It exits when its
input closes, as when the daemon dies. timeout(1) kills it at the deadline, in case the daemon hangs.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import trio

from daemon.node.errors import Kind, Refused

END_S_MAX = 5.0
_BEGUN = b"begun\n"
_SCRIPT = """
workers=$1 bytes=$2 descriptor=$3
shift 3
echo 1000 >/proc/self/oom_score_adj
for group; do echo $$ >"$group/cgroup.procs"; done
[ "$bytes" = 0 ] || fallocate --length "$bytes" "/proc/self/fd/$descriptor"
for _ in $(seq "$workers"); do
    while kill -0 $$; do :; done &
done
echo begun
read -r _
"""


@dataclass(frozen=True)
class FaultResources:
    descriptor: int | None = None  # `hold_fault` closes the daemon's copy
    fill_bytes: int = 0  # allocated in the descriptor's file
    workers: int = 0  # busy-looping processes
    groups: Sequence[Path] = ()  # the cgroups that are charged for the file and the workers


@contextlib.asynccontextmanager
async def hold_fault(resources: FaultResources, duration_ms: int) -> AsyncIterator[trio.Process]:
    """Starts the fault, which ends with the block at the latest. Raises Refused, OSError."""
    assert duration_ms > 0, "timeout(1) takes 0 for no limit"
    descriptors = () if resources.descriptor is None else (resources.descriptor,)
    arguments = map(str, (resources.workers, resources.fill_bytes, resources.descriptor, *resources.groups))
    try:
        process = await trio.lowlevel.open_process(
            ["timeout", "--signal=KILL", f"{duration_ms / 1000}", "sh", "-ec", _SCRIPT, "fairway-chaos", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            pass_fds=descriptors,
            start_new_session=True,
        )
    finally:
        for descriptor in descriptors:
            os.close(descriptor)
    assert process.stdio is not None
    async with process.stdio as pipes:
        try:
            if (output := await pipes.receive_some()) != _BEGUN:
                reason = output.decode(errors="replace").strip() or "its time or the task's memory ran out"
                raise Refused(f"the fault did not begin: {reason}", Kind.NOT_POSSIBLE)
            yield process
        finally:
            if process.returncode is None:
                os.killpg(process.pid, signal.SIGKILL)
            with trio.move_on_after(END_S_MAX, shield=True):
                await process.wait()
