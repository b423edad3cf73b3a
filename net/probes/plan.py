"""Decides which hosts are probed when, and what the answers mean. Pure.

Every host probes a rotating sample of the others, so that the cost does not grow with the cluster: in the ring of
ordinals, period P takes the next `count` hosts after those of period P-1. So each host is also probed by `count` others
a period, and after (hosts / count) periods every pair was looked at. Paths that fail are looked at every period.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby

from net.model import Host

SMALL_PACKET_BYTES = 96  # the least is 72 where hosts reach each other by IPv6

PERIOD_SECONDS = 5.0
PEERS_PER_PERIOD_MAX = 8
SUSPECTS_PER_PERIOD_MAX = 8
ROUNDS_UNTIL_FAILED = 2  # each of several attempts: a lost packet or two is no failure
OUTCOMES_KEPT = 40
OUTCOMES_UNTIL_LOSSY = 20
LOSS_FRACTION_MIN = 0.2
LOSS_FRACTION_MENDED = 0.05
BURSTS_UNTIL_LOSSY = 3  # of lost probes; a restart of the other daemon is one
ATTEMPTS_SUSPICIOUS = 8


@dataclass(frozen=True, slots=True)
class PathState:
    """Summarizes the probe results of one path."""

    lost_rounds: int = 0  # in a row
    failing: bool = False
    outcomes: tuple[bool, ...] = ()  # of the newest attempts, oldest first: whether each was answered
    lossy: bool = False  # answers, but not always

    def after(self, *answered: bool) -> PathState:
        """Returns the state after one more round. A round stops at its first answer, which ends a failure at once."""
        rounds = 0 if answered[-1] else min(self.lost_rounds + 1, ROUNDS_UNTIL_FAILED)
        failing = rounds >= ROUNDS_UNTIL_FAILED
        outcomes = (*self.outcomes, *(answered[-1:] if self.failing else answered))
        while failing and outcomes and not outcomes[-1]:  # an outage says nothing about the path once it works again
            outcomes = outcomes[:-1]
        outcomes = outcomes[-OUTCOMES_KEPT:]
        lost = outcomes.count(False) / max(len(outcomes), 1)
        bursts = sum(not arrived for arrived, _ in groupby(outcomes))
        enough = len(outcomes) >= OUTCOMES_UNTIL_LOSSY and bursts >= BURSTS_UNTIL_LOSSY
        lossy = (enough and lost >= LOSS_FRACTION_MIN) or (self.lossy and lost > LOSS_FRACTION_MENDED)
        return PathState(rounds, failing, outcomes, lossy)

    @property
    def suspicious(self) -> bool:
        """Returns whether to probe this path in every period."""
        return self.failing or self.lossy or not all(self.outcomes[-ATTEMPTS_SUSPICIOUS:])


def ring(local: Host, hosts: Iterable[Host]) -> list[Host]:
    """Returns the other hosts in the order of their ordinals, beginning after the local one."""
    others = sorted((host for host in hosts if host.node_id != local.node_id), key=lambda host: host.ordinal)
    after = [host for host in others if host.ordinal > local.ordinal]
    return after + [host for host in others if host.ordinal <= local.ordinal]


def sample(others: Sequence[Host], period: int, suspects: Collection[str]) -> list[Host]:
    """Returns the hosts to probe in a period: the rotation, then others whose node ids are in `suspects`."""
    count = min(PEERS_PER_PERIOD_MAX, len(others))
    if not count:
        return []
    start = period * count
    chosen = [others[(start + index) % len(others)] for index in range(count)]
    known = {host.node_id for host in chosen}
    again = [host for host in others if host.node_id in suspects and host.node_id not in known]
    if len(again) > SUSPECTS_PER_PERIOD_MAX:  # they take turns as well
        first = period * SUSPECTS_PER_PERIOD_MAX
        again = [again[(first + index) % len(again)] for index in range(SUSPECTS_PER_PERIOD_MAX)]
    return chosen + again
