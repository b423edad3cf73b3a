"""Working copies of a project, with the real Git, and the files that its tasks see."""

from __future__ import annotations

import json
import os
import re
import shutil
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

from tests.simulated.lifecycle.app import service
from tests.simulated.world.cluster import Cluster

Files = dict[str, bytes]
BYTECODE = b"\xa7\r\r\n" + bytes(12)
_DATES = dict.fromkeys(("GIT_AUTHOR_DATE", "GIT_COMMITTER_DATE"), "2026-01-01T00:00:00Z")


def files_in(folder: Path) -> Files:
    paths = (path for path in folder.rglob("*") if path.is_file() and ".git" not in path.parts)
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in sorted(paths)}


def sqlite_file(*rows: str) -> bytes:
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("pragma page_size=512")
        database.execute("create table notes (text)")
        database.executemany("insert into notes values (?)", [(row,) for row in rows])
        database.commit()
        return database.serialize()


def write(folder: Path, files: dict[str, bytes | str | None]) -> None:
    """None removes a file."""
    for name, content in files.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if content is None:
            path.unlink()
        else:
            path.write_bytes(content.encode() if isinstance(content, str) else content)


class Copy:
    def __init__(self, cluster: Cluster, folder: Path, app: str = "shop") -> None:
        self.cluster, self.folder, self.app = cluster, folder, app
        folder.mkdir(parents=True, exist_ok=True)

    def compose(self, *mounts: str, others: dict | None = None, named: dict | None = None, **keys) -> Copy:
        """Writes the Compose file, with these mounts in the service `web`."""
        services = {"web": service(volumes=list(mounts), **keys), **(others or {})}
        return self.write(
            {"compose.yaml": json.dumps({"name": self.app, "services": services, "volumes": named or {}})}
        )

    def write(self, files: dict[str, bytes | str | None]) -> Copy:
        write(self.folder, files)
        return self

    @property
    def has_git(self) -> bool:
        return (self.folder / ".git").exists()

    def git(self, *arguments: str) -> str:
        command = ["git", "-C", self.folder, "-c", "user.name=Anna", "-c", "user.email=anna@example.com", *arguments]
        return subprocess.run(command, check=True, text=True, capture_output=True, env=os.environ | _DATES).stdout

    def commit(self, *paths: str) -> Copy:
        """Commits the Compose file, these paths, and the changes to what is tracked already."""
        if not self.has_git:
            self.git("init", "-q", "--template=")
            self.git("remote", "add", "origin", f"https://git.example.com/{self.app}.git")
        self.git("add", "--", "compose.yaml", *paths)
        self.git("commit", "-qam", "Change", "--allow-empty")
        return self

    def clone(self, *options: str) -> Copy:
        folder = self._new_folder("clone")
        self.git("clone", "-q", "--template=", *options, f"file://{self.folder}", str(folder))
        clone = Copy(self.cluster, folder, self.app)
        clone.git("remote", "set-url", "origin", self.git("remote", "get-url", "origin").strip())
        return clone

    def duplicate(self, with_git: bool = True) -> Copy:
        ignore = None if with_git else shutil.ignore_patterns(".git")
        return Copy(self.cluster, shutil.copytree(self.folder, self._new_folder("copy"), ignore=ignore), self.app)

    def _new_folder(self, name: str) -> Path:
        return self.folder.with_name(f"{name}-{len([*self.folder.parent.iterdir()])}")

    def run(self, command: str, *options: str, ok: bool = True) -> subprocess.CompletedProcess[str]:
        return self.cluster.fairway(command, "-f", str(self.folder / "compose.yaml"), *options, ok=ok)

    def deploy(self, *options: str, ok: bool = True) -> subprocess.CompletedProcess[str]:
        return self.run("deploy", "--settle", "0s", "--take-over", *options, ok=ok)

    def container(self, name: str = "web"):
        def running():
            return [
                each for each in map(self.cluster.container, self.cluster.serving(f"{self.app}/{name}")) if each.running
            ]

        self.cluster.poll(lambda: len(running()) == 1, f"{name} is ready")
        return running()[0]

    def mounted(self, target: str, name: str = "web") -> Path:
        """Returns the folder that the service's task has at this mount point."""
        return next(each.source for each in self.container(name).request.mounts if each.target == target)

    def seen(self, target: str, name: str = "web") -> Files:
        return files_in(self.mounted(target, name))

    def undo(self, done: subprocess.CompletedProcess[str]) -> subprocess.CompletedProcess[str]:
        """Runs the command that brings back what this one has put into the trash."""
        command = re.search(r"fairway (trash restore \w+)", done.stdout + done.stderr)
        assert command, done
        return self.cluster.fairway(*command[1].split())
