"""Dumps of a service with a primary run in that task only."""

from __future__ import annotations

import pytest

from proto.objects_pb2 import Volume
from tests.simulated.alerts import Watch
from tests.simulated.backups import add_target
from tests.simulated.data_backups.app import refused
from tests.simulated.primary import PRIMARY, Database, compose
from tests.simulated.world.cluster import Cluster

INTERVAL_S = 300


@pytest.fixture
def db(cluster: Cluster) -> Database:
    cluster.load_image()
    add_target(cluster)
    made = Database(cluster)
    cluster.deploy(compose(backup={"dump": "sh -c 'sleep 5; echo rows'", "load": "sh -c 'cat > /data/rows'"}))
    made.promote(made.members[0])
    return made


def volumes(cluster: Cluster) -> list[Volume]:
    return sorted((each for each in cluster.store.table(Volume) if each.node_id), key=lambda each: each.meta.name)


def counts(cluster: Cluster) -> list[int]:
    return [len(each.backup_status.known) for each in volumes(cluster)]


def test_only_the_primary_dumps_and_a_restore_takes_the_newest(cluster: Cluster, db: Database) -> None:
    watch = Watch(cluster)
    cluster.poll(lambda: any(counts(cluster)), "a scheduled dump", INTERVAL_S + 60)
    cluster.sleep(30)
    assert counts(cluster) == [1, 0, 0]
    db.promote(db.members[2])
    cluster.fairway("volume", "backup", "shop/data")
    assert counts(cluster) == [1, 0, 1]
    assert not any(each.backup_status.owed_since_unix_ms for each in volumes(cluster)) and not watch.news

    assert "restore volume shop/data.3" in refused(cluster, "volume", "restore", "shop/data.1", "--as", "copy")
    cluster.fairway("volume", "restore", "shop/data.3", "--as", "copy")
    assert "several members" in refused(cluster, "volume", "restore", "shop/data.3", "--replace")
    assert "back up volume shop/data.3" in refused(cluster, "volume", "backup", "shop/data.2")

    db.elects = False
    db.primary.remove(PRIMARY)
    db.wait_leads_to()
    assert "there is none" in refused(cluster, "volume", "backup", "shop/data")


def test_the_next_primary_makes_up_for_a_dump_that_a_failover_cut_short(cluster: Cluster, db: Database) -> None:
    cluster.poll(lambda: volumes(cluster)[0].backup_status.run.node_id, "the dump runs", INTERVAL_S + 60)
    db.primary.host.cut_power()
    cluster.sleep(30)
    cluster.poll(lambda: any(counts(cluster)), "another task dumps before the next scheduled time", INTERVAL_S - 60)
    assert counts(cluster) == [0, 1, 0]
