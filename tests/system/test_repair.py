"""Damaged files of real hosts, repaired as the messages say. More cases are in tests/simulated/repair/."""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.damage import DAMAGES, follow, remove, truncate
from tests.system.backups import PASSPHRASE, backup
from tests.system.cluster import Cluster, run_in_task
from tests.system.conftest import make_lab

pytestmark = pytest.mark.lab

NOTES = """
name: notes
services:
  db: {image: "static-web:1", init: true, entrypoint: [sleep, 1d], volumes: ["data:/data", "sized:/sized"]}
volumes:
  data: {}
  sized: {driver: image, x-fairway: {size: 32m, filesystem: ext4}}
"""
FILES = (
    *(f"raft/cluster.sqlite{suffix}" for suffix in ("", "-wal", "-shm", "-spare", "-mark")),
    "raft/events.sqlite",
    *(f"identity/{name}" for name in ("node.key", "node.crt", "ca.crt", "cluster.key", "cluster.json", "spare")),
    "host-state.pb",
    "history",
    "volumes/*/*.json",
    "raft",
    "identity",
)


class Notes:
    """The app on its host."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        (cluster.folder / "passphrase").write_text(PASSPHRASE + "\n")
        cluster.load_image("static-web")
        cluster.deploy(NOTES)
        run_in_task(cluster, "notes/db", "sh", "-c", "echo kept | tee /data/note > /sized/note; sync")
        self.host = cluster.node_names()[cluster.tasks("db")[0]["node_id"]]
        self.other = next((each for each in cluster.lab.hosts() if each != self.host), None)
        self.state = cluster.lab.paths.host_state(self.host) / "fairway"

    def reboot_and_repair(self, damage: Callable[[], object]) -> None:
        cluster, host, other = self.cluster, self.host, self.other
        path = backup(cluster, "backup")
        cluster.lab.kill(host)
        damage()
        cluster.lab.start(host)

        def has_loaded() -> bool:
            status = cluster.local_status(host)
            return status["identity_lost"] or (status["phase"] == "member" and (status["quorum"] or status["message"]))

        cluster.wait(has_loaded, f"{host} says how it is")
        if other and cluster.local_status(host)["identity_lost"]:
            cluster.wait(self._is_missed, f"the cluster misses {host}")
        follow(
            cluster.local_status(host)["message"],
            lambda *arguments: cluster.fairway(*arguments, host=host).stdout,
            (lambda *arguments: cluster.fairway(*arguments, host=other).stdout) if other else None,
            BACKUP=str(path),
            FILE=str(cluster.folder / "passphrase"),
        )
        cluster.wait(self._all_vote, "all hosts vote")
        cluster.wait_steady()
        cluster.wait(lambda: self._read() == "kept\nkept\n", "the task has its data")
        path.unlink()

    def _is_missed(self) -> bool:
        nodes = (each["node"] for each in self.cluster.json("node", "ls", host=self.other))
        return next(each["state"] for each in nodes if each["meta"]["name"] == self.host) != "ready"

    def _all_vote(self) -> bool:
        status = self.cluster.json("raft", "status", host=self.host)
        return status["voters_up"] == len(status["members"]) == len(self.cluster.lab.hosts())

    def _read(self) -> str:
        return self.cluster.fairway("exec", "notes/db", "--", "cat", "/data/note", "/sized/note").stdout


@contextlib.contextmanager
def notes_on(hosts: int, folder: Path) -> Iterator[Notes]:
    with make_lab(hosts) as lab:
        yield Notes(Cluster(lab, folder))


def test_a_voter_with_a_damaged_row_repairs_itself_and_keeps_its_volumes(tmp_path: Path) -> None:
    with notes_on(3, tmp_path) as notes:
        path = notes.state / "raft/cluster.sqlite"

        def has_row() -> bool:
            with contextlib.closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
                return bool(database.execute("select id from services").fetchall())

        def spoil_row() -> None:
            with contextlib.closing(sqlite3.connect(path)) as database, database:
                assert database.execute("update services set object = x'00'").rowcount

        notes.cluster.wait(has_row, "the tables have the service")
        notes.reboot_and_repair(spoil_row)
        assert len([*notes.state.glob("raft.damaged-*/cluster.sqlite")]) == 1
        assert "notes/" not in notes.cluster.fairway("prune", "--volumes", "--dry-run").stdout


def test_the_only_voter_is_restored_in_place(tmp_path: Path) -> None:
    with notes_on(1, tmp_path) as notes:

        def cut_off() -> None:
            truncate(notes.state / "raft/cluster.sqlite")
            for suffix in ("-wal", "-shm"):
                remove(notes.state / f"raft/cluster.sqlite{suffix}")

        notes.reboot_and_repair(cut_off)
        assert len([*notes.state.glob("raft.damaged-*/cluster.sqlite")]) == 1


@pytest.mark.release(seconds=100)
@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("hosts", [1, 3])
def test_every_volume_has_its_data_whichever_file_is_damaged(tmp_path: Path, hosts: int, damage: str) -> None:
    with notes_on(hosts, tmp_path) as notes:
        for pattern in FILES:
            print(f"{pattern} is {damage}")  # noqa: T201
            notes.reboot_and_repair(lambda at=pattern: [DAMAGES[damage](each) for each in [*notes.state.glob(at)]])
