"""Backup targets on a simulated cluster."""

from __future__ import annotations

from tests.simulated.world.cluster import Cluster
from tests.simulated.world.restic import Stored

PASSWORD = "correct horse battery staple"


def access(cluster: Cluster, name: str = "offsite") -> list[str]:
    """The options that name its repository."""
    (cluster.folder / "password").write_text(f"\ufeff{PASSWORD}\r\n")
    return [f"--repository=/{name}", f"--password-file={cluster.folder}/password"]


def add_target(cluster: Cluster, name: str = "offsite", *options: str) -> Stored:
    cluster.fairway("backup", "target", "create", name, *access(cluster, name), *options)
    return cluster.links.repositories[f"/{name}"]
