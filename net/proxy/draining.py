"""Lets Envoy finish its requests before the host goes away. Blocking.

The tasks that answer them may run on other hosts, so stopping this host's tasks does not end them.
"""

from __future__ import annotations

import re
import time

from net.errors import NetworkError
from net.proxy.process import Envoy

FINISH_S_MAX = 10.0  # the default grace period of a task; a WebSocket or a TCP route's connection may never end
POLL_S = 0.1
IDLE_POLLS_MIN = 3  # a request is not counted while it connects to its task or waits for a retry
_ACTIVE_REQUESTS = re.compile(r"::rq_active::[1-9]")


def drain(envoy: Envoy) -> None:
    """Refuses new connections, waits for the requests in progress, and stops Envoy.

    Raises NetworkError if requests may have been cut off. Envoy stops even then, because it cannot listen again.
    """
    if not envoy.runs():
        return
    try:
        envoy.ask_text("/drain_listeners?graceful", "POST")  # each connection closes after its next response
        envoy.ask_text("/drain_listeners", "POST")  # the listening sockets close now
        _wait_until_idle(envoy)
    finally:
        envoy.stop()


def _wait_until_idle(envoy: Envoy) -> None:
    deadline_s = time.monotonic() + FINISH_S_MAX
    idle_polls = 0
    while idle_polls < IDLE_POLLS_MIN:
        time.sleep(POLL_S)
        idle_polls = 0 if _ACTIVE_REQUESTS.search(envoy.ask_text("/clusters")) else idle_polls + 1
        if not idle_polls and time.monotonic() > deadline_s:
            raise NetworkError(f"the proxy has closed the connections that were still busy after {FINISH_S_MAX:g} s")
