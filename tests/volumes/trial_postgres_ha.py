"""`examples/postgres-ha` through 100 faults, and after the loss of all hosts.

`./run test -s tests/volumes/trial_postgres_ha.py` takes about 90 minutes. FAULTS=18 shortens it.
"""

from __future__ import annotations

import itertools
import os
from pathlib import Path

import pytest

from tests.volumes import postgres_faults as faults
from tests.volumes.object_store import object_store
from tests.volumes.postgres_ha import Shop, four_hosts

pytestmark = pytest.mark.lab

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
