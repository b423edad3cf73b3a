"""The app `db` with a generated password, and the advice that commands print."""

from __future__ import annotations

import io
import json
import re
import tarfile
from subprocess import CompletedProcess
from typing import Any

from tests.simulated.volumes import compose
from tests.simulated.world.cluster import Cluster


def deploy(
    cluster: Cluster, *options: str, app: str = "db", named: Any = None, ok: bool = True, **service: Any
) -> CompletedProcess[str]:
    """Deploys the service `s`; by default with the volume `data` at /data."""
    file = json.loads(compose(app, {"data": {}} if named is None else named))
    file["services"]["s"] |= {"secrets": ["password"], **service}
    file["secrets"] = {"password": {"x-fairway": {"generate": True}}}
    return cluster.deploy(json.dumps(file), "--settle", "0s", *options, ok=ok)


def down(cluster: Cluster, *options: str) -> CompletedProcess[str]:
    return cluster.fairway("down", "-f", str(cluster.folder / "compose.yaml"), *options)


def seen(cluster: Cluster, path: str, app: str = "db") -> bytes | None:
    """Returns a file as the newest version of the service has it."""

    def current() -> list[Any]:
        return [
            each for each in cluster.serving(f"{app}/s") if each.generation == cluster.service(f"{app}/s").generation
        ]

    cluster.wait_stored(current, "the service runs")
    return cluster.container(current()[0]).read(path)


def password(cluster: Cluster, app: str = "db") -> bytes:
    value = seen(cluster, "/run/secrets/password", app)
    assert value
    return value


def entries(cluster: Cluster, *options: str) -> list[dict[str, Any]]:
    return cluster.json("trash", "ls", *options)


def wait_entries(cluster: Cluster, count: int, seconds_max: float = 60) -> list[dict[str, Any]]:
    cluster.poll(lambda: len(entries(cluster)) == count, f"the trash has {count} entries", seconds_max, every_s=2)
    return entries(cluster)


def follow(cluster: Cluster, done: CompletedProcess[str], *options: str, ok: bool = True) -> CompletedProcess[str]:
    """Runs the undo or the rename that a command has printed."""
    found = re.search(r"fairway ((?:trash restore|volume rename) [^`\n]+)", done.stderr + done.stdout)
    assert found, done
    return cluster.fairway(*found[1].split(), *options, ok=ok)


def load(cluster: Cluster, name: str, *options: str, **files: str) -> CompletedProcess[str]:
    """Imports these files into a volume."""
    with tarfile.open(path := cluster.folder / "import.tar", "w") as archive:
        for file, content in files.items():
            info = tarfile.TarInfo(file)
            info.size = len(content)
            archive.addfile(info, io.BytesIO(content.encode()))
    return cluster.fairway("volume", "import", name, str(path), *options)


def exported(cluster: Cluster, name: str, file: str, *options: str) -> str:
    cluster.fairway("volume", "export", name, str(path := cluster.folder / "export.tar"), *options)
    with tarfile.open(path) as archive:
        return archive.extractfile(f"./{file}").read().decode()


def events(cluster: Cluster) -> str:
    return cluster.fairway("events").stdout
