"""Makes backups, and joins hosts to a restored cluster."""

from __future__ import annotations

from pathlib import Path

from tests.system.cluster import Cluster

PASSPHRASE = "correct horse battery staple"


def join(cluster: Cluster, host: str, address: str, token: str) -> None:
    cluster.wait(lambda: cluster.local_status(host)["phase"] != "starting", f"{host} has started")
    cluster.fairway("join", address, "--token", token, host=host)


def backup(cluster: Cluster, name: str, host: str = "host-1") -> Path:
    path = cluster.folder / name
    cluster.fairway("backup", "create", str(path), "--passphrase-file", str(cluster.folder / "passphrase"), host=host)
    return path
