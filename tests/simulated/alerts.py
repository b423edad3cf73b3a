"""Watching the alerts of a simulated cluster."""

from __future__ import annotations

from daemon.monitoring.alerts.states import is_open, should_notify
from proto.alerts_pb2 import Alert
from tests.simulated.world.cluster import Cluster

WAIT_S_MAX = 1500


class Watch:
    """`stored`: every alert that was ever written, by id. `news`: name and subject of each that receivers get."""

    def __init__(self, cluster: Cluster) -> None:
        self.stored: dict[str, Alert] = {}
        self._news: dict[str, tuple[str, str]] = {}
        self._cluster = cluster
        cluster.on_commit.append(self._note)

    def _note(self, *_: object) -> None:
        for alert in self._cluster.store.table(Alert):
            self.stored[alert.meta.id] = alert
            if should_notify(alert):
                self._news[alert.meta.id] = alert.meta.name, alert.subject

    @property
    def news(self) -> list[tuple[str, str]]:
        return list(self._news.values())

    @property
    def open(self) -> list[Alert]:
        return [each for each in self._cluster.store.table(Alert) if is_open(each)]

    def fires(self, name: str, subject: str = "") -> Alert:
        def found() -> Alert | None:
            firing = (each for each in self.open if each.state == Alert.STATE_FIRING and each.meta.name == name)
            return next((each for each in firing if subject in ("", each.subject)), None)

        self._cluster.poll(found, f"{name} fires", WAIT_S_MAX, every_s=1)
        return found()

    def all_resolve(self) -> float:
        return self._cluster.poll(lambda: not self.open, "all alerts are resolved", WAIT_S_MAX, every_s=1)
