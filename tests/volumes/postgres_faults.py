"""Faults and planned changes under a ledger, for `examples/postgres-ha`."""

from __future__ import annotations

import contextlib
import random
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from tests.volumes.ledger import Ledger, cut_power
from tests.volumes.postgres_ha import CLIENT_HOST, HOSTS, PATRONI, WAIT_SECONDS_MAX, Shop

PRIMARY, SYNCHRONOUS = "Leader", "Sync Standby"
WRITE_PAUSE_SECONDS = 0.05
LOOP_SECONDS = 8.0  # of Patroni; faults come at any moment of it
COMMITS_MIN = 20  # that show that writes go on
UNDER_WAY_SECONDS = 2.0  # a commit that was sent before a fault is confirmed within this time, or never
STANDSTILL_SECONDS = 35.0  # well above the time that a failover takes
INTERRUPTION_SECONDS_MIN = 1.0


def _cut_power(shop: Shop, hosts: Sequence[str]) -> None:
    for host in hosts:
        cut_power(shop.cluster, host)


def _partition(shop: Shop, hosts: Sequence[str]) -> None:
    shop.cluster.lab.partition(hosts)


def _signal(shop: Shop, hosts: Sequence[str], name: str = "STOP") -> None:
    """Signals all processes of the database's task."""
    script = f'pid=$(pgrep -of "$0") && pkill -{name} --ns "$pid" --nslist pid'
    for host in hosts:
        shop.cluster.lab.run_in(host, ["sh", "-c", script, PATRONI], check=name == "STOP")


@dataclass(frozen=True)
class Fault:
    inject: Callable[[Shop, Sequence[str]], None]
    roles: tuple[str, ...]  # of the members that it hits; none: all
    with_leader: bool = False  # the first of these hosts also leads Fairway's cluster

    @property
    def stops_writes(self) -> bool:
        """Whether no member that is left is known to have every commit."""
        return len(self.roles) != 1


FAULTS = {
    "power cut": Fault(_cut_power, (PRIMARY,)),
    "partition": Fault(_partition, (PRIMARY,)),
    "frozen primary": Fault(_signal, (PRIMARY,)),
    "power cut with the leader": Fault(_cut_power, (PRIMARY,), with_leader=True),
    "partition with the leader": Fault(_partition, (PRIMARY,), with_leader=True),
    "power cut of the synchronous standby": Fault(_cut_power, (SYNCHRONOUS,)),
    "power cut with the synchronous standby": Fault(_cut_power, (PRIMARY, SYNCHRONOUS)),
    "frozen with the synchronous standby": Fault(_signal, (PRIMARY, SYNCHRONOUS)),  # etcd could elect the third
    "all hosts off": Fault(_cut_power, ()),
}


@contextlib.contextmanager
def writing(shop: Shop) -> Iterator[Ledger]:
    """Yields a ledger whose client knows only `db`. Further clients write to each member directly."""
    shop.wait_whole()
    ledger = Ledger(shop.client(), WRITE_PAUSE_SECONDS)
    with ledger.writing(), ledger.also_writing(shop.local_clients()):
        try:
            yield ledger
        finally:
            _repair(shop)


def suffer(shop: Shop, ledger: Ledger, fault: Fault) -> float:
    """Injects the fault and repairs it, and checks the ledger. Returns the longest time without a commit."""
    cluster, hosts = shop.cluster, [*map(shop.host_with, fault.roles)] or list(HOSTS)
    if len(hosts) == 1 and (cluster.leader() == hosts[0]) != fault.with_leader:
        cluster.fairway("raft", "transfer", hosts[0] if fault.with_leader else min({*HOSTS} - {*hosts}))
        cluster.wait_steady()
    time.sleep(random.Random(len(ledger.commits)).uniform(0, LOOP_SECONDS))
    _wait_for_commits(shop, ledger)
    began_seconds = time.monotonic()
    fault.inject(shop, hosts)
    injected_seconds = time.monotonic()
    if fault.stops_writes:
        time.sleep(STANDSTILL_SECONDS if fault.roles else UNDER_WAY_SECONDS)
        commits = [*ledger.commits, *ledger.other_commits]
        assert not [each for each in commits if each.sent_seconds > injected_seconds], "the database must wait"
    else:
        _wait_for_commits(shop, ledger)
    _repair(shop)
    check(shop, ledger)
    return max(ledger.gaps(began_seconds, 0))


def interruptions(shop: Shop, ledger: Ledger, change: Callable[[], object]) -> list[float]:
    """Makes a planned change, and checks the ledger. Returns the length of each interruption of writes."""
    _wait_for_commits(shop, ledger)
    began_seconds = time.monotonic()
    change()
    check(shop, ledger)
    return ledger.gaps(began_seconds, INTERRUPTION_SECONDS_MIN)


def planned_changes(shop: Shop) -> dict[str, Callable[[], object]]:
    def maintain() -> None:
        shop.fairway("maintenance", "run", "--hosts", ",".join(HOSTS), "--command", "true", "--reboot", "--detach")

        def has_ended() -> bool:
            return bool(shop.cluster.json("maintenance", "ls", host=CLIENT_HOST)[-1]["state"] == "done")

        shop.cluster.wait(has_ended, "all hosts have rebooted", 2 * WAIT_SECONDS_MAX)

    return {"update": lambda: shop.fairway("restart", shop.db), "maintenance of all hosts": maintain}


def check(shop: Shop, ledger: Ledger) -> None:
    shop.wait_whole()
    _wait_for_commits(shop, ledger)
    assert not ledger.lost()
    assert not ledger.of_second_primaries()


def _repair(shop: Shop) -> None:
    _signal(shop, list(filter(shop.cluster.lab.is_on, HOSTS)), "CONT")
    shop.cluster.make_whole()


def _wait_for_commits(shop: Shop, ledger: Ledger) -> None:
    count = len(ledger.commits) + COMMITS_MIN
    shop.cluster.wait(lambda: len(ledger.commits) >= count, "the client commits", WAIT_SECONDS_MAX)
