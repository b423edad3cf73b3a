"""Waits for a cluster operation, handling timeouts, outages and Ctrl-C."""

from __future__ import annotations

import contextlib
import math
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TypeVar

from cli.printing import humanize
from cli.printing.hints import with_tenant
from cli.progress.streams import OUTAGE_SECONDS_MAX
from cli.progress.tasks import WaitedTooLong
from cli.timeouts import Timeout
from connection.cluster import Cluster
from connection.failure import EXIT_TIMED_OUT, EXIT_UNREACHABLE, CommandFailed

T = TypeVar("T")

PAUSE_S_MIN = 0.02
PAUSE_S_MAX = 0.25
RECONNECT_PAUSE_S = 0.25


@dataclass
class Wait:
    """Repeats calls until `deadline_s` on the monotonic clock.

    `unfinished` is appended to the timeout message, and may be updated as the operation advances.
    """

    cluster: Cluster
    deadline_s: float = math.inf
    unfinished: str = ""
    outage_s_max: float = OUTAGE_SECONDS_MAX

    def ask(self, call: Callable[[], T]) -> T:
        """Makes a call that is safe to repeat, reconnecting while the cluster does not answer.

        Raises CommandFailed for a refusal, or if the outage lasts too long.
        """
        retry_deadline_s = min(time.monotonic() + self.outage_s_max, self.deadline_s)
        while True:
            try:
                return call()
            except CommandFailed as failure:
                if failure.exit_code not in (EXIT_UNREACHABLE, EXIT_TIMED_OUT) or time.monotonic() > retry_deadline_s:
                    raise
            time.sleep(RECONNECT_PAUSE_S)
            self.cluster.reconnect()

    def poll(self, call: Callable[[], T], pause_s_max: float = PAUSE_S_MAX) -> Iterator[T]:
        """Yields a reply at once, and further ones after growing pauses. Raises WaitedTooLong, CommandFailed."""
        began_s = time.monotonic()
        while True:
            yield self.ask(call)
            now_s = time.monotonic()
            if now_s > self.deadline_s:
                raise WaitedTooLong
            time.sleep(min(PAUSE_S_MIN + (now_s - began_s) / 2, pause_s_max))

    def until(self, is_done: Callable[[], bool]) -> None:
        """Polls until the call returns true."""
        any(self.poll(is_done))


@contextlib.contextmanager
def waiting(
    cluster: Cluster,
    operation: str,
    timeout: Timeout | int | None,
    continues: str,
    outage_s_max: float = OUTAGE_SECONDS_MAX,
    on_timeout: Callable[[], None] = lambda: None,
) -> Iterator[Wait]:
    """Yields a Wait for a command. `continues` is a sentence that says what goes on if the command stops waiting.

    `timeout` is in milliseconds for a command that waits only once.

    WaitedTooLong becomes CommandFailed with EXIT_TIMED_OUT. Ctrl-C prints the sentence and is raised again, so that
    the command ends with EXIT_INTERRUPTED.
    """
    limit = Timeout(timeout) if isinstance(timeout, int) else timeout
    deadline_s = math.inf if limit is None else limit.begin_wait(time.monotonic())
    wait = Wait(cluster, deadline_s, continues[:1].lower() + continues[1:], outage_s_max)
    try:
        yield wait
    except WaitedTooLong:
        on_timeout()
        message = f"not done after {humanize.exact_duration(limit.ms if limit is not None else 0)}; {wait.unfinished}"
        raise CommandFailed(operation, message, EXIT_TIMED_OUT) from None
    except KeyboardInterrupt:
        print(with_tenant(f"\nDetached. {continues}"), file=sys.stderr)
        raise
