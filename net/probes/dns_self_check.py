"""Queries this host's name server as a task would, since a running server may still be unreachable."""

from __future__ import annotations

from net.addresses import GATEWAY_ADDRESS
from net.differences import DNS, Difference
from net.probes import attempts as path_attempts

CHECK_EVERY_SECONDS = 10.0
FAILURES_UNTIL_RESTART = 2


class DnsSelfCheck:
    """Checks the name server by querying the cluster's own zone."""

    def __init__(self) -> None:
        self._failures = 0

    async def check(self, domain: str) -> tuple[list[str], bool]:
        """Returns the problems found, and whether to restart the name server."""
        if not domain:
            return [], False
        answer = await path_attempts.resolve(None, domain)
        if answer.code:
            self._failures = 0
            return [], False
        self._failures += 1
        restart = self._failures >= FAILURES_UNTIL_RESTART
        self._failures = 0 if restart else self._failures
        return [Difference(DNS, f"the name server at {GATEWAY_ADDRESS} did not answer")], restart
