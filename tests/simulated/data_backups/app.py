"""An app with one volume that is backed up."""

from __future__ import annotations

from typing import Any

from proto.data_backups_pb2 import BackupStatus
from tests.simulated.volumes import Data, compose
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host

EACH_MINUTE = {"to": "offsite", "schedule": "* * * * *", "keep": {"last": 2}}


def deployed(cluster: Cluster, backup: Any = None, volume: Any = None, on: Host | None = None, **own: Any) -> Data:
    """The app `db`. `own`: x-fairway of its service."""
    volume = volume or {}
    volume = {**volume, "x-fairway": {**volume.get("x-fairway", {}), "backup": backup or {"to": "offsite"}}}
    placed = {"deploy": {"placement": {"constraints": [f"node.hostname == {on.name}"]}}} if on else {}
    cluster.load_image()
    cluster.deploy(compose("db", {"data": volume}, **{"x-fairway": own}, **placed), "--settle", "0s")
    return Data(cluster, "db/data.1" if own.get("stateful") else "db/data")


def refused(cluster: Cluster, *arguments: str) -> str:
    done = cluster.fairway(*arguments, ok=False)
    assert done.returncode, done.stdout
    return done.stderr


def status(data: Data) -> BackupStatus:
    return data.volume.backup_status


def stop(cluster: Cluster) -> None:
    cluster.fairway("scale", "db/s=0")
    cluster.poll(lambda: not any(each.address for each in cluster.tasks("db/s")), "its task is gone")


def database(cluster: Cluster, backup: Any = None, service: Any = None, volume: Any = None, **hooks: Any) -> Data:
    """The app `db`, whose file /data/rows has a dump. It does not start while /data/broken exists."""
    hooks = {"dump": "cat /data/rows", "load": "sh -c 'cat > /data/rows'", "exclude": ["rows"], **hooks}
    keys = {"entrypoint": ["sh", "-c", "test ! -e /data/broken && exec sleep infinity"], **(service or {})}
    keys["x-fairway"] = {**keys.get("x-fairway", {}), "backup": hooks}
    volume = volume or {}
    volume = {**volume, "x-fairway": {**volume.get("x-fairway", {}), "backup": backup or {"to": "offsite"}}}
    cluster.load_image()
    cluster.deploy(compose("db", {"data": volume}, **keys), "--settle", "0s")
    has_slots = "stateful" in keys["x-fairway"] or keys.get("deploy", {}).get("mode") == "global"
    return Data(cluster, "db/data.1" if has_slots else "db/data")


def write(cluster: Cluster, **files: str) -> None:
    """Into the volume of db/s. `__` in a name stands for a slash."""
    for name, content in files.items():
        cluster.container(cluster.serving("db/s")[0]).write(f"/data/{name.replace('__', '/')}", content.encode())


def read(cluster: Cluster, name: str) -> str | None:
    cluster.wait_serving("db/s", 1)
    content = cluster.container(cluster.serving("db/s")[0]).read(f"/data/{name}")
    return None if content is None else content.decode()
