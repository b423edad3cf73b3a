"""`examples/postgres-ha` through 100 faults, and after the loss of all hosts.

`./run test -s tests/volumes/trial_postgres_ha.py` takes about 100 minutes. FAULTS=18 shortens it.
"""

from __future__ import annotations

import itertools
import os
import subprocess
from pathlib import Path

import pytest

from tests.volumes import postgres_faults as faults
from tests.volumes.object_store import object_store
from tests.volumes.postgres_ha import Shop, four_hosts

pytestmark = pytest.mark.lab

GUIDE = Path(__file__).parents[2] / "docs/reference/postgres-ha.md"
COUNT = int(os.environ.get("FAULTS", "100"))


def test_faults_lose_no_commit(tmp_path: Path) -> None:
    with four_hosts(tmp_path) as cluster:
        shop = Shop(cluster)
        shop.deploy()
        try:
            with faults.writing(shop) as ledger:
                for number, name in enumerate(itertools.islice(itertools.cycle(faults.FAULTS), COUNT), 1):
                    seconds = faults.suffer(shop, ledger, faults.FAULTS[name])
                    print(f"{number} {name}: {seconds:.1f} s without a commit", flush=True)
        finally:
            (tmp_path / "tasks.log").write_text(shop.logs())
        print(f"{len(ledger.commits)} commits through db, {len(ledger.other_commits)} directly")


def test_a_new_cluster_gets_the_minute_before_a_table_was_dropped(tmp_path: Path) -> None:
    with four_hosts(tmp_path) as cluster, object_store(cluster):
        shop = Shop(cluster)
        shop.back_up_to_object_store()
        shop.deploy()
        shop.wait_backed_up()
        with faults.writing(shop) as ledger:
            faults.suffer(shop, ledger, faults.FAULTS["power cut"])
        moment = shop.drop_table("ledger")
    with four_hosts(tmp_path) as cluster, object_store(cluster):
        shop = Shop(cluster)
        shop.deploy(DB_RESTORE_TO=moment)
        shop.wait_whole()
        assert not ledger.lost(shop.client())


def test_mistakes_of_daily_work_are_mended_or_reported(tmp_path: Path) -> None:
    with four_hosts(tmp_path, disk_bytes=0) as cluster:
        shop = Shop(cluster)
        placement = shop.folder / "placement.yaml"
        usual = placement.read_text()
        placement.write_text(usual.replace('"deploy": {', '"deploy": {"replicas": 0, ', 1))
        shop.deploy("--detach")
        claim = ("exec", "shop/db-etcd", "--", "etcdctl", "put", "/service/db/initialize", "")
        cluster.wait(lambda: bool(shop.fairway(*claim)), "etcd has the claim of an interrupted first start")
        placement.write_text(usual)
        shop.deploy()

        settings = shop.folder / "postgres-ha/patroni.yml"
        settings.write_text(settings.read_text().replace("max_connections: 100", "wal_level: logical"))
        shop.deploy("--build")
        assert shop.as_admin("show wal_level") == "logical"

        shop.wait_whole()
        (password := tmp_path / "password").write_text("one-that-the-database-does-not-have")
        shop.fairway("secret", "rotate", "shop_db-replication-password", str(password), "--detach")
        cluster.wait(lambda: "it does not replicate" in shop.fairway("ps", shop.db).stdout, "the update stops")
        assert sum(task["status"]["ready"] for task in cluster.tasks(shop.db)) == 2
        shop.as_admin(f"alter user replicator password '{password.read_text()}'")
        shop.deploy()

        shop.fairway("scale", f"{shop.db}=1")
        cluster.wait(lambda: "db-commits-waiting" in shop.fairway("alert", "ls", ok=False).stdout, "the alert", 120)


def follow_guide(shop: Shop, word: str) -> int:
    """Runs the block of the guide that has the word, with the database `old` as its source. Returns its status."""
    blocks = GUIDE.read_text().split("\n\n")
    (block,) = (each for each in blocks if each.startswith("    ") and word in each)
    script = block.replace("shop-1230", "shop").replace(" app > ", " old > ").replace('app -c "COPY', 'old -c "COPY')
    script = script.replace("pg_dump --format=custom OLD_URL", "fairway exec shop/db -- pg_dump --format=custom old")
    variables = os.environ | {"FAIRWAY_SOCKET": str(shop.cluster.lab.socket("host-1"))}
    return subprocess.run(["sh", "-ec", script], cwd=shop.folder, env=variables, check=False).returncode


def test_data_come_in_and_back_and_a_listed_slot_follows_the_primary(tmp_path: Path) -> None:
    with four_hosts(tmp_path, disk_bytes=0) as cluster:
        shop = Shop(cluster)
        settings = shop.folder / "postgres-ha/patroni.yml"
        with_slot = settings.read_text().replace("# slots:", "slots:")
        settings.write_text(with_slot.replace("max_connections: 100", "wal_level: logical"))
        shop.deploy()
        app = shop.client()
        assert app.query("select 'a' < 'B'") == "t"
        shop.as_admin("create database old template template0 locale 'en_US.utf8'")
        fill = "create table orders (id serial primary key); insert into orders select from generate_series(1, 9)"
        shop.fairway("exec", shop.db, "--", "psql", "old", "-c", f"{fill}; alter table orders owner to app")
        assert follow_guide(shop, "OLD_URL") == 0
        app.query("drop table orders")
        assert follow_guide(shop, "orders.dump") == 0
        app.query("delete from orders where id < 5; insert into orders default values")
        assert (follow_guide(shop, "orders.dump"), follow_guide(shop, "orders.rows")) == (1, 0)
        assert app.query("insert into orders default values; select count(*) from orders") == "11"

        position = "select confirmed_flush_lsn from pg_replication_slots where slot_name = 'changes'"
        members = shop.local_clients()
        cluster.wait(lambda: all(each.query(position) for each in members), "all members have the slot")
        before = shop.as_admin(position)
        shop.fairway("restart", shop.db)
        assert shop.as_admin(position) == before


def test_empty_members_wait_for_the_only_one_with_data_which_replays_the_archive(tmp_path: Path) -> None:
    with four_hosts(tmp_path, disk_bytes=0) as cluster, object_store(cluster):
        shop = Shop(cluster)
        shop.back_up_to_object_store()
        shop.deploy()
        shop.wait_backed_up()
        shop.fairway("scale", f"{shop.db}=2")
        cluster.wait(lambda: len(shop.members()) == 2, "the third has stopped")
        shop.client().query("create table orders as select 1")
        shop.wait_archived()
        shop.fairway("down", "-f", str(shop.folder / "compose.yaml"))
        shop.fairway("volume", "rm", "shop/db-data.1", "shop/db-data.2", *(f"shop/db-locks.{n}" for n in (1, 2, 3)))
        placement = shop.folder / "placement.yaml"
        usual = placement.read_text()
        survivor = next(each for each in cluster.json("volume", "ls") if each["meta"]["name"] == "db-data.3")
        placement.write_text(usual.replace("[", f'["node.id != {survivor["node_id"]}", ', 1))
        shop.deploy("--detach")
        cluster.wait(lambda: "Waiting for db3:" in shop.logs(["db"]), "the empty members wait for the third")
        placement.write_text(usual)
        shop.deploy()
        assert shop.client().query("insert into orders default values; select count(*) from orders") == "2"
