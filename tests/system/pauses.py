"""Runs Redis, Celery, PostgreSQL and a web server that starts slowly on three hosts, and pauses these."""

from __future__ import annotations

import contextlib
import shutil
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from net.netlink.namespaces import within_namespace
from tests.docker_parity.stacks import clients, images
from tests.system.cluster import Cluster, Failed
from tests.system.conftest import keep_logs, make_lab

PROJECT = Path(__file__).with_name("paused_shop")
HOSTS = ("host-1", "host-2", "host-3")


class Redis(clients.Redis):
    def subscribers_that_hear(self, record: str) -> int:
        self._command(f"PUBLISH news {record}")
        return int(self._command(f"SCARD heard-{record}")[0].removeprefix(":"))


class Postgres(clients.Postgres):
    def readers_that_saw(self, record: str) -> int:
        return self._run("select count(*) from seen where record = :record", record=record)[0][0]


class Shop:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._redis, self._db = Redis(6379), Postgres(5432)
        self._stores = {"Redis": self._redis, "PostgreSQL": self._db, "the site with Celery": clients.Client(8000)}
        self._records: set[str] = set()

    def pause(self, host: str, seconds: float) -> None:
        self.cluster.lab.pause(host)
        try:
            time.sleep(seconds)
        finally:
            self.cluster.lab.resume(host)

    def wait_working(self) -> None:
        """Writes a record to each store, and waits until all clients have it and every host serves all records."""
        record = f"record-{len(self._records)}"
        self._records.add(record)
        for name, store in self._stores.items():
            self._wait(lambda store=store: store.write(record) is None, f"{name} takes {record}")
        self._wait(lambda: self._redis.subscribers_that_hear(record) >= len(HOSTS), "every subscriber hears")
        self._wait(lambda: self._db.readers_that_saw(record) >= len(HOSTS), "every reader gets answers")
        for host in HOSTS:
            for name, store in self._stores.items():
                self._wait(partial(self._has_all, store), f"{name} has all records, through {host}", host)

    def running(self, service: str) -> dict[str, str]:
        """Maps the ids of the service's ready tasks to their hosts."""
        names, tasks = self.cluster.node_names(), self.cluster.tasks(f"shop/{service}")
        return {task["meta"]["id"]: names[task["node_id"]] for task in tasks if task["status"]["ready"]}

    def _has_all(self, store: clients.Client) -> bool:
        return store.read() >= self._records

    def _wait(self, condition: Callable[[], bool], what: str, host: str = HOSTS[0]) -> None:
        def holds() -> bool:
            try:
                return within_namespace(self.cluster.lab.host_namespace(host), condition)
            except Exception as error:  # each client library has its own
                raise Failed(repr(error)) from error

        self.cluster.wait(holds, what)


@contextlib.contextmanager
def running_shop(folder: Path, web_start_s: int) -> Iterator[Shop]:
    """Yields a shop that works, in a lab with the default timeouts."""
    archives = [images.build(name) for name in ("app", "postgres", "redis")]
    project = shutil.copytree(PROJECT, folder / "shop")
    (project / ".env").write_text(f"WEB_START_S={web_start_s}\n")
    with make_lab(len(HOSTS), timing="") as lab:
        try:
            shop = Shop(Cluster(lab, folder))
            for archive in archives:
                shop.cluster.fairway("image", "load", str(archive))
            shop.cluster.fairway("deploy", str(project / "compose.yaml"), "--timeout", "5m")
            shop.wait_working()
            yield shop
        finally:
            keep_logs(lab)
