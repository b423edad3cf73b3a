"""Mistakes with a real PostgreSQL are taken back by the commands that Fairway prints."""

from __future__ import annotations

import re
import tarfile
from collections.abc import Iterator
from subprocess import CompletedProcess

import pytest

from lab.images import ARCHITECTURE
from lab.oci_archive import ImageSettings, archive
from tests.system.cluster import Cluster, run_in_task
from tests.system.conftest import keep_logs, make_lab
from tests.volumes.database_images import PROGRAMS, postgres_root

pytestmark = pytest.mark.lab

HOME = "/var/lib/postgresql"
DATA = f"{HOME}/data"  # the VOLUME of the official images up to 17
# As in the official image, the password is set once, in an empty volume.
ENTRYPOINT = """
if [ ! -s $PGDATA/PG_VERSION ]; then
  echo "$POSTGRES_PASSWORD" >/tmp/password
  initdb -U postgres --pwfile=/tmp/password --auth-local=trust --auth-host=scram-sha-256 --no-sync
  echo 'host all all all scram-sha-256' >>$PGDATA/pg_hba.conf
fi
exec postgres -h '*' -k /tmp
"""
APP = """
name: {name}
services:
  db:
    image: postgres:15
    volumes: ["data:{target}"]
    healthcheck: {{test: [CMD, pg_isready, -h, 127.0.0.1, -U, postgres], interval: 1s, start_period: 2m}}
    x-fairway:
      secret_environment: {{POSTGRES_PASSWORD: db-password}}
      backup: postgres
  app:
    image: postgres:15
    command: [sleep, 1d]
    init: true
    secrets: [db-password]
secrets:
  db-password: {{x-fairway: {{generate: true}}}}
volumes:
  data: {volume}
"""
PSQL = 'PGPASSWORD=$(cat /run/secrets/db-password) PGCONNECT_TIMEOUT=10 psql -h db -U postgres -wXqAtc "$0"'


class Shop:
    """An app that logs in to its database over the network."""

    def __init__(self, cluster: Cluster, name: str, has_backups: bool = True) -> None:
        self._cluster = cluster
        self._name = name
        self._volume = "{x-fairway: {backup: {to: offsite}}}" if has_backups else "{}"

    def deploy(self, target: str = DATA) -> CompletedProcess[str]:
        return self._cluster.deploy(APP.format(name=self._name, target=target, volume=self._volume))

    def down(self, *options: str) -> CompletedProcess[str]:
        return self._cluster.fairway("down", "-f", str(self._cluster.folder / "compose.yaml"), *options)

    def add(self, order: str) -> None:
        self._query(f"create table if not exists orders (name text); insert into orders values ('{order}')")

    def orders(self) -> list[str]:
        return self._query("table orders") if self._query("select to_regclass('orders')") else []

    def follow(self, done: CompletedProcess[str], command: str = "trash restore") -> None:
        """Runs that command as it was printed."""
        found = re.search(rf"fairway ({command} [^`\n]+)", done.stderr + done.stdout)
        assert found, done
        self._cluster.fairway(*found[1].split())

    def _query(self, sql: str) -> list[str]:
        cluster, app = self._cluster, f"{self._name}/app"
        cluster.wait(lambda: bool(run_in_task(cluster, app, "pg_isready", "-h", "db")), "the app reaches its database")
        return run_in_task(cluster, app, "sh", "-c", PSQL, sql).split()


def image() -> bytes:
    root = postgres_root()
    root.add_text("entrypoint", ENTRYPOINT)
    root.folders |= {HOME[1:]: 0o1777, DATA[1:]: 0o1777}
    # The lab's images belong to root, so the server needs a folder of its own within the volume.
    environment = (f"PATH={PROGRAMS}:/usr/bin", f"PGDATA={DATA}/pgdata", "PGHOST=/tmp")
    command = ("sh", "-e", "/entrypoint")
    settings = ImageSettings(
        "postgres:15", command, environment, "999:999", stop_signal="SIGINT", architecture=ARCHITECTURE, volumes=(DATA,)
    )
    return archive(settings, root)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder = tmp_path_factory.mktemp("trash")
    (folder / "offsite").mkdir()
    (folder / "password").write_text("correct horse battery staple")
    (folder / "image.tar").write_bytes(image())
    with make_lab(1, disk_bytes=4 << 30) as lab:  # on the machine's disk, a lack of space could empty the trash
        made = Cluster(lab, folder)
        access = (f"--repository={folder}/offsite", f"--password-file={folder}/password")
        made.fairway("backup", "target", "create", "offsite", *access)
        made.fairway("image", "load", str(folder / "image.tar"))
        yield made
        keep_logs(lab)


def test_the_printed_undo_of_down_gives_the_app_its_rows_and_password(cluster: Cluster) -> None:
    shop = Shop(cluster, "removed", has_backups=False)  # with backups, its password would outlast it anyway
    shop.deploy()
    shop.add("monday")
    removed = shop.down("-v")
    assert not cluster.json("volume", "ls", "removed")
    cluster.wait(lambda: "removed_db-password" not in cluster.fairway("secret", "ls").stdout, "its password is gone")
    shop.follow(removed)
    shop.deploy()
    assert shop.orders() == ["monday"]
    cluster.let_go("removed")


@pytest.mark.release
def test_the_printed_undo_of_a_wrong_restore_brings_back_the_newer_rows(cluster: Cluster) -> None:
    shop = Shop(cluster, "restored")
    shop.deploy()
    shop.add("monday")
    cluster.fairway("volume", "backup", "restored/data")
    shop.add("tuesday")
    restored = cluster.fairway("volume", "restore", "restored/data", "--replace")
    assert shop.orders() == ["monday"]
    shop.follow(restored)
    shop.deploy()
    assert shop.orders() == ["monday", "tuesday"]
    cluster.let_go("restored")


@pytest.mark.release
def test_a_database_that_is_mounted_one_folder_too_high_outlasts_down_and_the_corrected_mount(cluster: Cluster) -> None:
    shop = Shop(cluster, "hidden")
    warned = shop.deploy(HOME).stderr
    shop.add("monday")
    shop.follow(shop.down())
    shop.deploy(HOME)
    assert shop.orders() == ["monday"]
    assert f"declares a volume at {DATA}" in warned and "not to volume hidden/data" in warned

    corrected = shop.deploy()
    assert not shop.orders()
    shop.follow(corrected, "volume rename")
    assert shop.orders() == ["monday"]
    shop.down()
    shop.deploy()
    assert shop.orders() == ["monday"]
    cluster.let_go("hidden")


@pytest.mark.release
def test_a_dump_spares_a_database_beside_its_volume_and_loads_once_the_mount_is_right(cluster: Cluster) -> None:
    shop, restore = Shop(cluster, "typo"), ("volume", "restore", "typo/data", "--replace")
    shop.deploy("/var/lib/postgres")
    shop.add("monday")
    cluster.fairway("volume", "backup", "typo/data")
    shop.add("tuesday")
    assert f"Mount the restored volume at {DATA}" in cluster.fairway(*restore, ok=False).stderr
    assert shop.orders() == ["monday", "tuesday"]
    shop.follow(shop.deploy(), "volume rename")
    cluster.fairway(*restore)
    assert shop.orders() == ["monday"]
    cluster.let_go("typo")


@pytest.mark.release
def test_a_piped_file_that_cannot_fit_evicts_nothing(cluster: Cluster) -> None:
    def load(name: str, size_bytes: int) -> CompletedProcess[str]:
        header = tarfile.TarInfo("dump")
        header.size = size_bytes
        (path := cluster.folder / "start.tar").write_bytes(header.tobuf() + bytes(tarfile.RECORDSIZE))
        return cluster.fairway("volume", "import", name, str(path), ok=False)

    load("old/data", 1)
    cluster.fairway("volume", "rm", "old/data")
    cluster.wait(
        lambda: [each for each in cluster.json("trash", "ls", "old") if each.get("size_bytes")], "it is measured"
    )
    assert "no space is left for dump" in load("new/data", 5 << 30).stderr
    assert cluster.json("trash", "ls", "old")
