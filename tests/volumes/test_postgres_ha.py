"""`examples/postgres-ha` through a few faults, an update and a restore. trial_postgres_ha.py has the long run."""

from __future__ import annotations

from pathlib import Path

import pytest

from connection.failure import EXIT_TASKS_FAILED
from tests.volumes import postgres_faults as faults
from tests.volumes.object_store import object_store
from tests.volumes.postgres_ha import Shop, four_hosts

pytestmark = pytest.mark.lab


@pytest.mark.release(seconds=900)
def test_no_commit_is_lost_and_a_dropped_table_comes_back(tmp_path: Path) -> None:
    with four_hosts(tmp_path) as cluster, object_store(cluster):
        shop = Shop(cluster)
        shop.back_up_to_object_store()
        shop.deploy()
        shop.wait_backed_up()
        with faults.writing(shop) as ledger:
            early = shop.as_admin("select now()")
            assert shop.client("standby.db").query("select pg_is_in_recovery()") == "t"
            for name in ("power cut with the leader", "all hosts off"):
                faults.suffer(shop, ledger, faults.FAULTS[name])
            faults.interruptions(shop, ledger, faults.planned_changes(shop)["update"])
        moment = shop.drop_table("ledger")

        cluster.remove(shop.name)  # with its volumes and passwords
        empty = shop.deploy(ok=False)
        assert empty.returncode == EXIT_TASKS_FAILED and "Set DB_RESTORE_TO" in empty.stderr
        shop.deploy(DB_RESTORE_TO=early)
        assert ledger.lost(shop.client())
        shop.wait_archived()

        cluster.remove(shop.name)  # the archive now has a second history, which lacks the later time
        shop.deploy(DB_RESTORE_TO=moment)
        assert not ledger.lost(shop.client())
