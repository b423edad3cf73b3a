"""Patroni on local volumes through 20 power cuts: `./run test -s tests/volumes/trial_patroni.py`."""

from __future__ import annotations

import json
import statistics
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab.cluster import Lab
from tests.system.cluster import Cluster
from tests.system.conftest import keep_logs, unique_name
from tests.volumes import database_images
from tests.volumes.ledger import Client, Ledger, cut_power

pytestmark = pytest.mark.lab

CUTS = 20
FAILOVER_SECONDS_MAX = 30.0
WAIT_SECONDS_MAX = 180.0
WRITE_PAUSE_SECONDS = 0.02
# A task finds its number by a reverse lookup of its address.
SLOT = "slot=$(until nslookup $(hostname -i) | grep -o 'name = .*'; do sleep 0.2; done | cut -d. -f2)"
ETCD = f"""{SLOT}
exec etcd --name $slot --data-dir /data/etcd --pre-vote \
  --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://$slot.etcd:2379 \
  --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://$slot.etcd:2380 \
  --initial-cluster 1=http://1.etcd:2380,2=http://2.etcd:2380,3=http://3.etcd:2380
"""
PATRONI = f"""{SLOT}
echo "$SETTINGS" | sed s/SLOT/$slot/g >/tmp/patroni.yaml
exec patroni /tmp/patroni.yaml
"""
SETTINGS = {
    "scope": "trial",
    "name": "dbSLOT",
    "etcd3": {"hosts": [f"{slot}.etcd:2379" for slot in (1, 2, 3)]},
    "restapi": {"listen": "0.0.0.0:8008", "connect_address": "SLOT.db:8008"},
    "bootstrap": {
        "initdb": ["data-checksums"],
        "dcs": {
            "ttl": 20,  # with the default, the old primary's lock alone lasts 30 s
            "loop_wait": 2,
            "retry_timeout": 6,
            "synchronous_mode": True,
            "synchronous_mode_strict": True,
        },
    },
    "postgresql": {
        "listen": "0.0.0.0:5432",
        "connect_address": "SLOT.db:5432",
        "data_dir": "/data/postgres",
        "pgpass": "/tmp/pgpass",
        "use_pg_rewind": True,
        "authentication": {"superuser": {"username": "service"}, "replication": {"username": "replicator"}},
        "pg_hba": ["local all all trust", "host all,replication all all trust"],
        # A standby often asks the new primary before its slot exists. Commits then wait for its next try.
        "parameters": {"unix_socket_directories": "/tmp", "wal_retrieve_retry_interval": "500ms"},
    },
}


def _app() -> str:
    def service(volume: str, script: str) -> dict[str, object]:
        return {
            "image": "patroni:3",
            "command": ["sh", "-c", script.replace("$", "$$")],
            "init": True,
            "volumes": [f"{volume}:/data"],
            "deploy": {"replicas": 3, "placement": {"max_replicas_per_node": 1}},
            "x-fairway": {"stateful": {"order": "unordered"}},  # or no task restarts while a lower one is missing
        }

    database = service("data", PATRONI) | {
        "environment": {"SETTINGS": json.dumps(SETTINGS)},
        "ports": [{"target": 5432, "published": 5432, "mode": "host"}],
    }
    services = {"etcd": service("locks", ETCD), "db": database}
    return json.dumps({"name": "patroni", "services": services, "volumes": {"data": {}, "locks": {}}})


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Lab.make(unique_name(), 3) as lab:
        yield (made := Cluster(lab, tmp_path))
        host = next(filter(lab.is_on, lab.hosts()))
        for command in (("ps", "-a"), ("logs", "patroni/db"), ("logs", "patroni/etcd")):
            done = made.fairway(*command, host=host, ok=False)
            with (tmp_path / "tasks.log").open("a") as file:
                file.write(done.stdout + done.stderr)
        print(f"The logs of the tasks are in {tmp_path}/tasks.log")
        keep_logs(lab)


def _wait_replicated(cluster: Cluster, client: Client) -> None:
    """Until both standbys stream, and Patroni has recorded which one is synchronous."""
    states = "select sync_state from pg_stat_replication where state = 'streaming' order by 1"
    cluster.wait(lambda: client.query(states).split() == ["async", "sync"], "two standbys", WAIT_SECONDS_MAX)
    ask = ("exec", "patroni/db", "--", "wget", "-qO-", "http://127.0.0.1:8008/cluster")
    cluster.wait(lambda: "sync_standby" in cluster.fairway(*ask).stdout, "Patroni knows the synchronous standby")


def _fail_over(cluster: Cluster, client: Client, ledger: Ledger) -> float:
    """Seconds from the power cut until a client that tries all three hosts has a commit confirmed."""
    address = client.query("select inet_server_addr()")
    (task,) = (task for task in cluster.tasks("patroni/db") if task["address"] == address)
    host, leader, count = cluster.node_names()[task["node_id"]], cluster.leader(), len(ledger.commits)
    cluster.wait(lambda: len(ledger.commits) > count + 100, "the primary commits")
    before, cut_seconds = ledger.commits[-1], cut_power(cluster, host)
    cluster.wait(lambda: bool(ledger.takeover(before)), "another primary commits", WAIT_SECONDS_MAX)
    seconds = ledger.takeover(before)[1].confirmed_seconds - cut_seconds
    print(f"{host}{' (leader)' if host == leader else ''}: new primary after {seconds:.1f} s", flush=True)
    return seconds


def test_power_cuts_of_the_primary_lose_no_commit(cluster: Cluster) -> None:
    root = database_images.patroni_root()
    database_images.load(cluster, "patroni:3", root)
    client = Client(cluster, root)
    (file := cluster.folder / "compose.yaml").write_text(_app())
    cluster.fairway("deploy", str(file), "--timeout", f"{WAIT_SECONDS_MAX:.0f}s")
    _wait_replicated(cluster, client)
    ledger, seconds = Ledger(client, WRITE_PAUSE_SECONDS), []
    with ledger.writing():
        for _ in range(CUTS):
            seconds.append(_fail_over(cluster, client, ledger))
            cluster.make_whole()
            _wait_replicated(cluster, client)
            assert not ledger.lost()
    print(f"{len(ledger.commits)} commits; median {statistics.median(seconds):.1f} s, longest {max(seconds):.1f} s")
    assert max(seconds) < FAILOVER_SECONDS_MAX
