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
