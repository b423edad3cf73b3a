"""PostgreSQL on an image volume with a copy, under pgbench: `./run test -s tests/volumes/trial_postgres.py`."""

from __future__ import annotations

import contextlib
import itertools
import os
import random
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.system import next_build
from tests.volumes import database_images, faults
from tests.volumes.ledger import Client, Commit, Ledger, cut_power
from tests.volumes.site import Site, site_with_pools

pytestmark = pytest.mark.lab

DRAIN_SECONDS_MAX = 10.0
FAILOVER_SECONDS_MAX = 20.0
INTERVAL_SECONDS = 10
WRITE_PAUSE_SECONDS = 0.01
LOAD, LOAD_SECONDS = 20, int(os.environ.get("LOAD_SECONDS", "300"))
LEADERLESS_SECONDS = 60
PGBENCH = ("pgbench", "--no-vacuum", "--client=4", "--rate=200", "--time=3600")
POOLS = {"btrfs": "default", "ext4": "default", "xfs": "fast"}  # copies of xfs images need reflinks
VOLUME = "postgres/data.1"
APP = """
name: postgres
services:
  db:
    image: postgres:15
    command:
      - sh
      - -ec
      - |
        if [ ! -e $$PGDATA ]; then
          initdb --data-checksums --auth=trust
          echo 'host all all all trust' >>$$PGDATA/pg_hba.conf
        fi
        exec postgres -h '*' -k /tmp
    stop_signal: SIGINT  # on SIGTERM, PostgreSQL waits for its clients to leave
    ports: ["5432:5432"]
    volumes: ["data:/data"]
    x-fairway: {{stateful: true}}
volumes:
  data:
    driver: image
    x-fairway: {{size: 1g, filesystem: {file_system}, pool: {pool}, copies: 1, interval: {interval}s, owner: "999:999"}}
"""
# Each transaction of pgbench adds the same amount to all four.
SUMS = """select (select sum(abalance) from pgbench_accounts), (select sum(tbalance) from pgbench_tellers),
    (select sum(bbalance) from pgbench_branches), (select sum(delta) from pgbench_history)"""
DAMAGE = """
    select msg from pg_class, verify_heapam(oid) where relkind = 'r';
    select bt_index_check(indexrelid, heapallindexed => true) from pg_index"""


class Database:
    """The deployed app, with the tables of pgbench."""

    def __init__(self, cluster: Site, file_system: str) -> None:
        root = database_images.postgres_root()
        database_images.load(cluster, "postgres:15", root)
        self.cluster, self.client = cluster, Client(cluster, root)
        cluster.deploy(APP.format(file_system=file_system, pool=POOLS[file_system], interval=INTERVAL_SECONDS))
        cluster.wait(lambda: self.client.query("select 1") == "1", "PostgreSQL answers")
        self.client.query("create extension amcheck")
        self.client.run("pgbench", "--initialize", "--scale=5")

    def volume(self, asked: str = "host-1") -> dict[str, Any]:
        return self.cluster.volumes(asked)[VOLUME]

    def hosts(self) -> tuple[str, str]:
        """The volume's host, and another one."""
        own = self.cluster.home(VOLUME)
        return own, self.cluster.other(own)

    @contextlib.contextmanager
    def under_load(self) -> Iterator[Ledger]:
        """Clients use the published port of another host. The block begins anywhere between two transfers."""
        self.client.hosts = [self.hosts()[1]]
        ledger = Ledger(self.client, WRITE_PAUSE_SECONDS)
        before = self._transactions()
        with ledger.writing(), self.client.repeating(subprocess.Popen.communicate, *PGBENCH):
            self.cluster.wait(lambda: self._transactions() > before and bool(ledger.commits), "both clients commit")
            since_ms = time.time() * 1000
            self.cluster.wait(
                lambda: any(copy["taken_unix_ms"] > since_ms for copy in self.volume()["copies"]), "a copy under load"
            )
            time.sleep(random.uniform(0, INTERVAL_SECONDS))
            yield ledger

    def _transactions(self) -> int:
        return int(self.client.query("select count(*) from pgbench_history"))

    def wait_takeover(self, ledger: Ledger, since: Commit) -> tuple[Commit, Commit]:
        self.cluster.wait(lambda: bool(ledger.takeover(since)), "another server commits")
        return ledger.takeover(since)

    def assert_consistent(self) -> None:
        assert len(set(self.client.query(SUMS).split("|"))) == 1
        assert not self.client.query(DAMAGE)


@pytest.fixture(scope="module", params=POOLS)
def deployed(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Database]:
    with site_with_pools(tmp_path_factory.mktemp("postgres"), pool_bytes=4 << 30) as site:
        yield Database(site, request.param)


@pytest.fixture
def database(deployed: Database) -> Iterator[Database]:
    yield deployed
    deployed.cluster.make_whole()
    for host in deployed.cluster.lab.hosts():
        deployed.cluster.fairway("node", "activate", host)


def test_a_drain_loses_no_commit(database: Database) -> None:
    host, _ = database.hosts()
    with database.under_load() as ledger:
        before = ledger.commits[-1]
        database.cluster.fairway("node", "drain", host)
        last, first = database.wait_takeover(ledger, before)
    down_seconds = first.confirmed_seconds - last.confirmed_seconds
    print(f"drain: down {down_seconds:.1f} s")
    assert database.hosts()[0] != host and not ledger.lost()
    database.assert_consistent()
    assert down_seconds < DRAIN_SECONDS_MAX


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_a_power_cut_loses_at_most_the_interval(database: Database, role: str) -> None:
    cluster, (host, other) = database.cluster, database.hosts()
    leader = host if role == "leader" else other
    if cluster.leader() != leader:
        cluster.fairway("raft", "transfer", leader)
        cluster.wait_steady()
    with database.under_load() as ledger:
        assert cluster.leader() == leader
        before, cut_seconds = ledger.commits[-1], cut_power(cluster, host)
        last, first = database.wait_takeover(ledger, before)
    failover, lost = database.volume(other)["failover"], ledger.lost()
    down_seconds, reported_seconds = first.confirmed_seconds - cut_seconds, failover["loss_ms"] / 1000
    lost_seconds = last.confirmed_seconds - lost[0].confirmed_seconds if lost else 0
    print(f"{role}: down {down_seconds:.1f} s, lost {lost_seconds:.1f} s, reported {reported_seconds:.1f} s")
    assert failover["from_node"] == host
    database.assert_consistent()
    end = ledger.commits.index(first)
    assert lost == ledger.commits[end - len(lost) : end], "only the newest commits may be lost"
    assert lost_seconds <= INTERVAL_SECONDS and reported_seconds <= INTERVAL_SECONDS
    assert down_seconds < FAILOVER_SECONDS_MAX


def test_a_slow_control_plane_does_not_restart_it(database: Database, tmp_path: Path) -> None:
    cluster, (host, _) = database.cluster, database.hosts()
    build = next_build.make(tmp_path / "next")
    with database.under_load() as ledger:
        seen = 0

        def survived(what: str) -> None:
            nonlocal seen
            cluster.wait_steady()
            count = len(ledger.commits)
            cluster.wait(lambda: len(ledger.commits) > count, f"it commits after {what}")
            assert len({each.server for each in ledger.commits}) == 1, cluster.fairway("ps", "-a").stdout
            times = [each.confirmed_seconds for each in ledger.commits[seen:]]
            pause = max(after - before for before, after in itertools.pairwise(times))
            print(f"{what}: {len(times)} commits, at most {pause:.1f} s apart", flush=True)
            seen = len(ledger.commits) - 1

        with faults.busy_hosts(cluster, LOAD):
            time.sleep(LOAD_SECONDS)
            load = os.getloadavg()[0]
        survived(f"{LOAD_SECONDS} s at a load of {load:.0f}")
        for number in [signal.SIGTERM, signal.SIGKILL] * 5:
            faults.restart(cluster, host, number)
            survived(f"a restart by {number.name}")
        with faults.no_leader(cluster):
            cluster.wait(lambda: not any(map(cluster.has_quorum, cluster.lab.hosts())), "no host has a leader")
            time.sleep(LEADERLESS_SECONDS)
        survived(f"{LEADERLESS_SECONDS} s without a leader")
        for each in cluster.lab.hosts():
            before = cluster.lab.change_build(each, build)
            cluster.wait(lambda: cluster.lab.process_ids(each)["fairwayd"] != before, "the new build starts")  # noqa: B023
            survived(f"an upgrade of {each}")
    assert database.hosts()[0] == host and not ledger.lost()
    database.assert_consistent()
