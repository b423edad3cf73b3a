"""A dump is loaded into the final server, and a restore ends when clients can use it."""

from __future__ import annotations

from typing import Any

import pytest

from tests.simulated.backups import add_target
from tests.simulated.data_backups.app import database, read, refused, write
from tests.simulated.world.cluster import Cluster

RESTORE = ("volume", "restore", "db/data", "--replace")
# As the images of MySQL and MongoDB do, it takes long on an empty volume, and has no health check.
START = "test -e /data/rows || sleep {}; sleep 5; touch /tmp/final; exec httpd -f -p 3306 -h /www"
LOAD = "sh -c 'test -e /tmp/final && cat > /data/rows'"


def slow_database(cluster: Cluster, start: str, service: Any = None, **hooks: Any) -> None:
    add_target(cluster)
    database(cluster, service={"entrypoint": ["sh", "-c", start], **(service or {})}, load=LOAD, **hooks)
    container = cluster.container(cluster.serving("db/s")[0])
    cluster.poll(lambda: container.read("/tmp/final") is not None, "it has initialised its volume", 200)
    write(cluster, rows="first")
    cluster.fairway("volume", "backup", "db/data")
    write(cluster, rows="second")


@pytest.mark.parametrize("service", [{}, {"healthcheck": {"test": "true", "interval": "1s"}}], ids=["none", "socket"])
def test_a_load_waits_until_the_server_listens_as_it_did_for_the_dump(one: Cluster, service: Any) -> None:
    slow_database(one, START.format(100), service)
    one.fairway("backup", "verify", "--drill", "--volume", "db/data")
    one.container(one.serving("db/s")[0]).close_port(3306)
    one.fairway(*RESTORE)
    assert [one.container(task).listening for task in one.serving("db/s")] == [{3306}]
    assert read(one, "rows") == "first"


def test_for_an_older_dump_the_present_task_shows_the_ports(one: Cluster) -> None:
    slow_database(one, START.format(100))
    for snapshot, _ in one.links.repositories["/offsite"].snapshots.values():
        snapshot.ClearField("ports")
    one.fairway(*RESTORE)
    assert read(one, "rows") == "first"


def test_a_server_may_have_another_port_by_now(one: Cluster) -> None:
    slow_database(one, START.format(10))
    database(one, service={"entrypoint": ["sh", "-c", START.format(10).replace("3306", "3307")]}, load=LOAD)
    began_s = one.simulation.now_s
    one.fairway(*RESTORE)
    assert read(one, "rows") == "first" and one.simulation.now_s - began_s < 120


def test_a_server_without_a_port_says_itself_when_it_is_ready(one: Cluster) -> None:
    start = "test -e /data/rows || sleep 100; touch /tmp/final; exec sleep infinity"
    slow_database(one, start, ready="test -e /tmp/final")
    assert "its service worked on it" in one.fairway("backup", "verify", "--drill", "--volume", "db/data").stdout
    one.fairway(*RESTORE)
    assert read(one, "rows") == "first"
    database(one, service={"entrypoint": ["sh", "-c", start]}, load=LOAD, ready="false", timeout="20s")
    assert "was not ready within 20 s: the ready command ended with exit code 1" in refused(one, *RESTORE)


def test_data_come_back_from_the_trash_once_their_server_answers(one: Cluster) -> None:
    slow_database(one, START.format(10), {"expose": ["3306"]})
    one.fairway(*RESTORE)
    (entry,) = one.json("trash", "ls")
    one.fairway("trash", "restore", entry["id"])
    assert [one.container(task).read("/data/rows") for task in one.serving("db/s")] == [b"second"]
