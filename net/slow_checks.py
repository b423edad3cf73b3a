"""Runs the infrequent checks: that the name server answers, and that no conntrack entries are orphaned.

A "sweep" scans the conntrack table for entries that lead to tasks that no longer exist.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import trio

from net.conntrack.stale import SWEEP_EVERY_SECONDS, ConnectionsSweep
from net.errors import NetworkError
from net.model import DesiredNetwork
from net.probes.dns_self_check import CHECK_EVERY_SECONDS, DnsSelfCheck
from net.probes.observer import connection_count
from proto.process import ticker

log = logging.getLogger(__name__)

CPU_SHARE_MAX = 0.005  # the share of time that sweeps may take
SWEEP_UNCHANGED_SECONDS = 300.0  # the interval between sweeps while no task starts or stops


class SlowChecks:
    """Schedules the checks.

    `desired` returns the applied network, `record_drift` records differences, and `restart_dns` restarts the name
    server.
    """

    def __init__(
        self,
        desired: Callable[[], DesiredNetwork | None],
        record_drift: Callable[[list[str]], None],
        restart_dns: Callable[[], None],
    ) -> None:
        self._dns = DnsSelfCheck()
        self._desired = desired
        self._record_drift = record_drift
        self._restart_dns = restart_dns
        self._sweep = ConnectionsSweep()

    async def run(self) -> None:
        """Checks until cancelled; a failure is logged and tried again."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._check_dns)
            nursery.start_soon(self._sweep_connections)

    async def _check_dns(self) -> None:
        while True:
            await ticker.sleep(CHECK_EVERY_SECONDS)
            desired = self._desired()
            if desired is not None:
                differences, restart = await self._dns.check(desired.config.dns_domain)
                self._record_drift(differences)
                if restart:
                    self._restart_dns()

    async def _sweep_connections(self) -> None:
        """Sweeps rarely, since the kernel walks its whole hash table, which takes 10 ms even if it is empty."""
        wait_seconds = SWEEP_EVERY_SECONDS
        next_sweep_s = 0.0
        last_swept: DesiredNetwork | None = None
        while True:
            await ticker.sleep(wait_seconds)
            desired = self._desired()
            started_at = trio.current_time()
            if desired is None or (
                desired is last_swept and not self._sweep.has_suspects and started_at < next_sweep_s
            ):
                continue
            last_swept = desired
            next_sweep_s = started_at + SWEEP_UNCHANGED_SECONDS
            try:
                self._record_drift(await trio.to_thread.run_sync(self._sweep.sweep, desired, connection_count()[0]))
            except (NetworkError, OSError) as error:
                log.warning("look for connections to nobody: %s", error)
            wait_seconds = max(SWEEP_EVERY_SECONDS, (trio.current_time() - started_at) / CPU_SHARE_MAX)
