"""Feeds systemd's watchdog (WatchdogSec=) while the event loop, consensus and the watched loops make progress.

Only a hang stops the feeding, since a restart can fix that. An iteration that fails because containerd or the leader
is down still counts as progress.
"""

from __future__ import annotations

import contextlib
import faulthandler
import logging
import os
from collections.abc import Callable, Iterator

import trio

from daemon.node.process.systemd import notify

logger = logging.getLogger(__name__)

ITERATION_S_MAX = 180.0  # the time limit of one iteration; longer than any call that an iteration waits for
FEEDS_PER_LIMIT = 6  # notifications within one watchdog timeout

_iterations: dict[object, tuple[str, float]] = {}  # running iterations, one per loop: name and start time


@contextlib.contextmanager
def watched(name: str) -> Iterator[None]:
    """Wraps one iteration of a loop. If it lasts longer than the limit, systemd restarts the daemon."""
    key = object()
    _iterations[key] = name, trio.current_time()
    try:
        yield
    finally:
        del _iterations[key]


async def feed(consensus_stalled_s: Callable[[], float]) -> None:
    """Feeds the watchdog until cancelled. Returns at once if it is disabled (sd_watchdog_enabled(3))."""
    limit_us = os.environ.pop("WATCHDOG_USEC", "")
    pid = str(os.getpid())
    if os.environ.pop("WATCHDOG_PID", pid) != pid or not limit_us.isdigit() or not int(limit_us):
        return
    faulthandler.enable()  # systemd's SIGABRT then leaves the stack of every thread in the journal
    while True:
        ages_s = [(name, trio.current_time() - began_s) for name, began_s in _iterations.values()]
        stuck_loops = [
            name for name, age_s in (*ages_s, ("consensus", consensus_stalled_s())) if age_s > ITERATION_S_MAX
        ]
        if stuck_loops:
            logger.critical(
                "stuck for more than %g s: %s; systemd restarts fairwayd", ITERATION_S_MAX, ", ".join(stuck_loops)
            )
        else:
            notify("WATCHDOG=1")
        await trio.sleep(int(limit_us) / 1e6 / FEEDS_PER_LIMIT)
