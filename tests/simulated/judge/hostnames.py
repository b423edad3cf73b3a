"""Two tasks that run at once never share a default host name."""

from __future__ import annotations

from tests.simulated.judge.record import Life, Record, Rule


class Hostnames:
    def __init__(self, record: Record) -> None:
        self._record = record
        self._last: dict[str, Life] = {}
        record.on_container.append(self._observed)

    def _observed(self, event: str, life: Life) -> None:
        spec, name = life.task.spec.container, life.container.request.hostname
        if event != "started" or spec.hostname or spec.host_network or spec.network_of:
            return
        other = self._last.get(name, life)
        self._last[name] = life
        # An operator who forces a failover or removes a host has declared its tasks ended.
        is_given_up = other.task.fenced or not other.task.address
        is_shared = other.task.meta.id != life.task.meta.id and other.container.running and not is_given_up
        self._record.check(Rule.HOSTNAME, not is_shared, f"{life.name} has the host name of {other.name}")
