"""`examples/postgres-ha` as a user takes it: included in an app, and built from its Dockerfile.

The database runs on the first three hosts of a lab. A fourth has the client, so that it outlasts their faults.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any
from unittest import mock

from lab import trees
from lab.cluster import Lab
from lab.layout import CACHE, LabError
from tests.system.cluster import Cluster, Failed
from tests.system.conftest import keep_logs, make_lab
from tests.volumes import object_store
from tests.volumes.ledger import Client

RECIPE = Path(__file__).parents[2] / "examples/postgres-ha"
HOSTS, CLIENT_HOST = ("host-1", "host-2", "host-3"), "host-4"
WAIT_SECONDS_MAX = 240.0
DISK_BYTES = 4 << 30
PATRONI = "^/usr/bin/python3 /usr/bin/patroni "  # its command line
_BUILDAH = CACHE / "buildah"
# It stands in for the official image, which is also a minimal installation of Debian.
_MAKE_BASE = r"""
set -euo pipefail
name=$1 mirror=$2 archive=$3
settings=$(apt-config dump | grep -E '^Acquire::(https?::|Check-)' || true)
mmdebstrap --quiet --mode=root --variant=apt --aptopt="$settings" --dpkgopt=force-unsafe-io \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook='printf "#!/bin/sh\nexit 101\n" | install /dev/stdin "$1/usr/sbin/policy-rc.d"' \
    trixie "$archive" "$mirror"
container=$(buildah from scratch)
buildah add --quiet "$container" "$archive" /
buildah config --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$container"
buildah commit --quiet --rm "$container" "$name"
rm "$archive"
"""


@contextlib.contextmanager
def builder() -> Iterator[None]:
    """Within the block, builds use a Buildah that has the base image and keeps its layers for the next run."""
    _BUILDAH.mkdir(parents=True, exist_ok=True)
    settings = _BUILDAH / "storage.conf"
    storage = f'[storage]\ndriver = "overlay"\ngraphroot = "{_BUILDAH}/graph"\nrunroot = "{_BUILDAH}/run"\n'
    variables = {"CONTAINERS_STORAGE_CONF": str(settings), "BUILDAH_ISOLATION": "chroot", "FAIRWAY_BUILDER": "buildah"}
    base = (RECIPE / "Dockerfile").read_text().split()[1]
    with mock.patch.dict(os.environ, variables):
        with (_BUILDAH / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            settings.write_text(storage + '[storage.options.overlay]\nskip_mount_home = "true"\n')
            if subprocess.run(
                ["buildah", "inspect", "--type=image", base], capture_output=True, check=False
            ).returncode:
                trees.run_script(_BUILDAH / "log", _MAKE_BASE, base, trees.debian_mirror(), str(_BUILDAH / "base.tar"))
        yield


@contextlib.contextmanager
def four_hosts(folder: Path, disk_bytes: int = DISK_BYTES) -> Iterator[Cluster]:
    """With `disk_bytes`, a power cut loses unsynced writes. The lab has the default timing."""
    with builder(), make_lab(4, timing="", disk_bytes=disk_bytes) as lab:
        try:
            yield Cluster(lab, folder)
        finally:
            keep_logs(lab)


def entering(process: str, namespaces: str) -> list[str]:
    """Returns the words before a command that a host runs as the user of a process, and in some of its namespaces."""
    script = f'pid=$(pgrep -of "$0") && exec nsenter -t "$pid" {namespaces} -S "$(stat -c %u "/proc/$pid")" "$@"'
    return ["sh", "-c", script, process]


class InTask(Client):
    """Runs PostgreSQL's programs in a task's namespaces, with libpq's defaults but for `connect_timeout`."""

    def __init__(self, cluster: Cluster, host: str, process: str, target: str, namespaces: str = "-m -n") -> None:
        """`process` is a pattern for a command line of the task. `namespaces` are options of nsenter."""
        self._lab = Lab.open(cluster.lab.name)  # of its own, so that it does not wait while a host starts
        self._host, self._target = host, target
        self._enter = entering(process, namespaces)

    def start(self, program: str, *arguments: str) -> subprocess.Popen[str]:
        own = ["setpriv", "--pdeathsig=KILL", f"/usr/lib/postgresql/17/bin/{program}", *arguments, self._target]
        pipe = subprocess.PIPE
        try:
            command = self._lab.command_in(self._host, [*self._enter, *own])
        except LabError:  # its host is off
            command = ["false"]
        return subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, bufsize=1)


class Shop:
    """An app that includes the recipe."""

    def __init__(self, cluster: Cluster, name: str = "shop") -> None:
        self.cluster, self.name, self.db = cluster, name, f"{name}/db"
        self.folder, self.client_process = cluster.folder / name, f"^client-of-{name}$"
        shutil.copytree(RECIPE, self.folder / "postgres-ha", dirs_exist_ok=True)
        placed = {"deploy": {"placement": {"constraints": [f"node.hostname != {CLIENT_HOST}"]}}}
        (self.folder / "placement.yaml").write_text(json.dumps({"services": {"db": placed, "db-etcd": placed}}))
        client = {
            "build": {"context": "postgres-ha", "target": "postgres"},
            "command": ["sh", "-c", f"exec perl -e '$$0 = \"client-of-{name}\"; sleep'"],
            "init": True,
            "depends_on": {"db": {"condition": "service_healthy"}},
            "deploy": {"placement": {"constraints": [f"node.hostname == {CLIENT_HOST}"]}},
            "x-fairway": {"secret_environment": {"PGPASSWORD": "db-password"}},
        }
        included = [{"path": ["postgres-ha/compose.yaml", "placement.yaml"]}]
        app = {"name": name, "include": included, "services": {"client": client}}
        (self.folder / "compose.yaml").write_text(json.dumps(app))

    def back_up_to_object_store(self) -> None:
        """Fills in backup.env from its example. The lab's object store must be running."""
        lab, recipe = self.cluster.lab, self.folder / "postgres-ha"
        address = lab.address(object_store.CLIENT)
        lab.run_in(object_store.CLIENT, ["curl", "-s", "-XPOST", f"http://{address}:8888/buckets/backups/"])
        own = {
            "S3_ENDPOINT": f"{address}:{object_store.TLS_PORT}",
            "S3_KEY": object_store.KEYS["AWS_ACCESS_KEY_ID"],
            "S3_KEY_SECRET": object_store.KEYS["AWS_SECRET_ACCESS_KEY"],
            "CIPHER_PASS": "the-passphrase-of-the-backups",
            "STORAGE_VERIFY_TLS": "n",
        }
        lines = (f"PGBACKREST_REPO1_{name}={value}\n" for name, value in own.items())
        (recipe / "backup.env").write_text((recipe / "backup.env.example").read_text() + "".join(lines))

    def wait_backed_up(self) -> None:
        info = ("exec", self.db, "--", "pgbackrest", "info")
        self.cluster.wait(lambda: "full backup" in self.fairway(*info).stdout, "the first backup", WAIT_SECONDS_MAX)

    def as_admin(self, sql: str) -> str:
        return self.fairway("exec", self.db, "--", "psql", "-Atc", sql).stdout.strip()

    def drop_table(self, name: str) -> str:
        """Returns the time just before, once the archive has the change."""
        moment = self.as_admin("select now()")
        self.client().query(f"drop table {name}")
        self.wait_archived()
        return moment

    def wait_archived(self) -> None:
        """Unhurried, that takes up to a minute."""
        last = self.as_admin("select pg_walfile_name(pg_switch_wal() - 1)")
        query = f"select last_archived_wal >= '{last}' from pg_stat_archiver"
        self.cluster.wait(lambda: self.as_admin(query) == "t", "the log is archived")

    def fairway(self, *arguments: str, ok: bool = True) -> subprocess.CompletedProcess[str]:
        """Through the client's host if no other is on."""
        host = next(filter(self.cluster.lab.is_on, (*HOSTS, CLIENT_HOST)))
        return self.cluster.fairway(*arguments, host=host, ok=ok)

    def deploy(self, *options: str, ok: bool = True, **variables: str) -> subprocess.CompletedProcess[str]:
        file = str(self.folder / "compose.yaml")
        with mock.patch.dict(os.environ, variables):
            return self.fairway("deploy", file, "--timeout", f"{WAIT_SECONDS_MAX:.0f}s", *options, ok=ok)

    def client(self, host: str = "db") -> Client:
        """It knows only the name and the app's password."""
        password = self.fairway("exec", f"{self.name}/client", "--", "printenv", "PGPASSWORD").stdout.strip()
        target = f"host={host} user=app password={password} connect_timeout=2"
        return InTask(self.cluster, CLIENT_HOST, self.client_process, target)

    def local_clients(self) -> list[Client]:
        """One beside each member, which no partition cuts off from it, and which does not follow the role."""
        return [InTask(self.cluster, host, PATRONI, "dbname=app") for host in HOSTS]

    def members(self) -> list[dict[str, Any]]:
        """As Patroni lists them."""
        listed = self.fairway("exec", self.db, "--", "patronictl", "list", "--format=json").stdout
        return json.loads(listed)

    def host_with(self, role: str) -> str:
        """Of Patroni's roles: Leader, Sync Standby or Replica."""
        (slot,) = (each["Member"].removeprefix("db") for each in self.members() if each["Role"] == role)
        (task,) = (each for each in self._wanted("db") if each["slot"] == int(slot))
        return self.cluster.node_names()[task["node_id"]]

    def wait_whole(self) -> None:
        """Until all tasks are ready, both standbys stream, and one of them is recorded as synchronous."""

        def is_whole() -> bool:
            if sum(task["status"]["ready"] for service in ("db", "db-etcd") for task in self._wanted(service)) != 6:
                raise Failed(self.fairway("ps", self.name).stdout)
            found = sorted((each["Role"], each["State"]) for each in self.members())
            if found != [("Leader", "running"), ("Replica", "streaming"), ("Sync Standby", "streaming")]:
                raise Failed(str(found))
            return True

        self.cluster.wait(is_whole, "the database has three members", WAIT_SECONDS_MAX)

    def logs(self, services: Sequence[str] = ("db", "db-etcd")) -> str:
        done = [self.fairway("logs", "-t", "--tail", "150", f"{self.name}/{each}", ok=False) for each in services]
        return "".join(each.stdout + each.stderr for each in done)

    def _wanted(self, service: str) -> list[dict[str, Any]]:
        return [task for task in self.cluster.tasks(f"{self.name}/{service}") if task["desired"] == "running"]
