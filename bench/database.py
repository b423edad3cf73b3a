"""Measures write outages and pgbench for `examples/postgres-ha` on three hosts, against Patroni on the bare hosts.

For that baseline, Patroni runs from the tasks' image and on the same disks, but in the hosts' own network and control
groups. `Shop` is the test app that includes the example.
A "bar" is a result's target, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import contextlib
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row, quotient

if TYPE_CHECKING:
    from tests.volumes.ledger import Client
    from tests.volumes.postgres_ha import Shop

POWER_CUTS = sized(5, 1)
FAILOVER_SECONDS_MAX = 20.0
INTERRUPTION_SECONDS_MAX = 3.0
RATIO_MIN = 0.9
PGBENCH_RUNS = sized(5, 1)
PGBENCH = ("pgbench", "--no-vacuum", "--client=8", "--jobs=2", f"--time={sized(8, 1)}")
BARE_PORT = 5433


def measure(_sides: Sequence[str]) -> Report:
    """Runs the benchmark, which takes about ten minutes."""
    from tests.volumes.postgres_ha import Shop, four_hosts  # imported late: it loads pytest

    report = Report("database", "PostgreSQL with Patroni in strict synchronous mode: medians and ranges")
    with tempfile.TemporaryDirectory() as folder, four_hosts(Path(folder), disk_bytes=0) as cluster:
        shop = Shop(cluster)
        shop.deploy()
        for measure_rows in (_interruptions, _throughput):
            for row in measure_rows(shop):
                print(f"{row.what}: {row.fairway} {row.unit}", file=sys.stderr, flush=True)
                report.rows.append(row)
    report.notes.append(
        "An interruption is a second or more without a commit. The method is in docs/reference/postgres-ha.md."
    )
    return report


def _interruptions(shop: Shop) -> Iterator[Row]:
    """Measures the gaps between commits while a client writes, during planned changes and injected power cuts."""
    from tests.volumes import postgres_faults as faults

    with faults.writing(shop) as ledger:
        for name, change in faults.planned_changes(shop).items():
            gaps = faults.interruptions(shop, ledger, change)
            met = len(gaps) <= 1 and max(gaps, default=0) < INTERRUPTION_SECONDS_MAX
            bar = f"once, under {INTERRUPTION_SECONDS_MAX:.0f} s"
            yield Row(f"{name}: {len(gaps)} interruptions", "s", gaps, "", [], "", None, bar, met)
        gaps = [faults.suffer(shop, ledger, faults.FAULTS["power cut"]) for _ in range(POWER_CUTS)]
        bar = f"each within {FAILOVER_SECONDS_MAX:.0f} s"
        yield Row("power cut until a commit", "s", gaps, "", [], "", None, bar, max(gaps) <= FAILOVER_SECONDS_MAX)


def _throughput(shop: Shop) -> Iterator[Row]:
    with _bare_database(shop) as bare_client:
        clients = [shop.client(), bare_client]
        rates: list[list[float]] = [[], []]
        for client in clients:
            client.run("pgbench", "--initialize", "--quiet", "--scale=10")
        for run in range(PGBENCH_RUNS):
            for index in (run % 2, 1 - run % 2):
                rates[index] += map(float, re.findall(r"tps = ([\d.]+)", clients[index].run(*PGBENCH)))
    ratio = quotient(*rates)
    bar = f"at least {RATIO_MIN}"
    met = (ratio or 0) >= RATIO_MIN
    yield Row("pgbench, 8 clients", "tps", rates[0], "bare hosts", rates[1], "of bare", ratio, bar, met)


@contextlib.contextmanager
def _bare_database(shop: Shop) -> Iterator[Client]:
    """Starts Patroni directly on the hosts, and yields a client of its primary.

    These Patroni members share the app's etcd. That does not affect the result, since commits do not wait for etcd.
    """
    from tests.volumes.postgres_ha import CLIENT_HOST, HOSTS, PATRONI, WAIT_SECONDS_MAX, InTask, entering

    cluster = shop.cluster
    lab = shop.cluster.lab
    addresses = ",".join(map(lab.address, HOSTS))
    target = f"host={addresses} port={BARE_PORT} user=app password=bare target_session_attrs=read-write"
    client = InTask(cluster, CLIENT_HOST, shop.client_process, target, "-m")
    with contextlib.ExitStack() as stack:
        for host in HOSTS:
            variables = _bare_variables(host, lab.address(host), cluster.vip(f"{shop.name}/db-etcd"))
            command = [*entering(PATRONI, "-m -p"), "env", *variables, "patroni", "/etc/patroni.yml"]
            member = lab.popen(host, command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            stack.callback(member.wait)
            stack.callback(lab.run_in, host, ["pkill", "-f", "patroni /etc/patroni.yml$"], check=False)
        standby_count_query = "create table if not exists confirmed (); select count(*) from pg_stat_replication"
        cluster.wait(
            lambda: client.query(standby_count_query) == "2", "the bare database has two standbys", WAIT_SECONDS_MAX
        )
        yield client


def _bare_variables(host: str, address: str, etcd_address: str) -> list[str]:
    patroni = {
        "SCOPE": "bare",
        "NAME": host.replace("-", ""),
        "ETCD3_HOSTS": f"{etcd_address}:2379",
        "ETCD3_USE_PROXIES": "true",
        "RESTAPI_CONNECT_ADDRESS": f"{address}:8008",
        "POSTGRESQL_LISTEN": f"0.0.0.0:{BARE_PORT}",
        "POSTGRESQL_CONNECT_ADDRESS": f"{address}:{BARE_PORT}",
        "POSTGRESQL_DATA_DIR": "/var/lib/postgresql/bare",
        "POSTGRESQL_PGPASS": "/dev/shm/bare-pgpass",
        "SUPERUSER_PASSWORD": "bare",
        "REPLICATION_PASSWORD": "bare",
    }
    other_variables = ["PATH=/usr/lib/postgresql/17/bin:/usr/local/bin:/usr/bin", "LANG=C.UTF-8", f"PGPORT={BARE_PORT}"]
    other_variables += ["DB_APP_PASSWORD=bare", "PGBACKREST_PG1_PATH=/var/lib/postgresql/bare"]
    return [*(f"PATRONI_{name}={value}" for name, value in patroni.items()), *other_variables]
