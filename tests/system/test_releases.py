"""Follows the guides: Django goes from a preview to production and back, and SOPS gives a deploy its passwords."""

from __future__ import annotations

import compileall
import json
import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from py_compile import PycInvalidationMode

import pytest

from connection.failure import EXIT_ROLLED_BACK
from lab import conda_programs, debian_packages
from lab.host import program_folder
from lab.images import ARCHITECTURE, base_root
from lab.oci_archive import ImageSettings, archive
from tests.system.cluster import ROOT, Cluster, run_in_task, steady_load
from tests.volumes import database_images

pytestmark = [pytest.mark.lab, pytest.mark.release]

PROJECT = Path(__file__).with_name("django_shop")
PACKAGES = [
    "python3.11-minimal",
    "python3-django",
    "python3-gunicorn",
    "python3-pkg-resources",
    "python3-asgiref",
    "python3-sqlparse",
    "python3-psycopg2",
    "python3-tz",
    "tzdata",
]
APPS = ("shop-pr-7", "shop-staging", "shop")


def guide_commands() -> dict[str, list[str]]:
    """Returns the arguments of the guide's first example, by their comments."""
    lines = re.findall(
        r"^fairway (deploy .*?) +# (.*)$", (ROOT / "docs/guides/environments.md").read_text(), re.MULTILINE
    )
    return {comment: shlex.split(command) for command, comment in lines}


def base_image() -> bytes:
    root, tree = base_root(), debian_packages.unpack_packages("django", PACKAGES)
    # Debian compiles these when it installs them. Without that, each start of a task takes seconds of CPU.
    compileall.compile_dir(
        tree / "usr/lib", maxlevels=12, quiet=2, invalidation_mode=PycInvalidationMode.UNCHECKED_HASH
    )
    database_images.add_files(root, tree, "usr/lib/python3*/**/*.pyc")
    database_images.add_files(root, tree, "usr/bin/python3.11", "usr/lib/python3*/**/*.py", "usr/lib/python3*/**/*.so")
    database_images.add_files(root, tree, "usr/share/zoneinfo/*.*", "usr/share/zoneinfo/UTC")
    root.links["usr/bin/python3"] = "python3.11"
    return archive(ImageSettings("django:1", ("sh",), ("PATH=/usr/bin",), architecture=ARCHITECTURE), root)


@pytest.fixture
def project(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, buildah: None) -> Iterator[Path]:
    folder = shutil.copytree(PROJECT, tmp_path / "shop")
    (tmp_path / "django.tar").write_bytes(base_image())
    (folder / "Dockerfile").write_text(f"FROM oci-archive:{tmp_path}/django.tar\nCOPY . /app\nWORKDIR /app\n")
    database_images.load(cluster, "postgres:15", database_images.postgres_root())
    monkeypatch.chdir(folder)
    yield folder
    for app in APPS:
        cluster.remove(app)
    built = (each for each in cluster.json("image", "ls") if (each.get("build") or {}).get("app") in APPS)
    for digest in {each["manifest_digest"] for each in built}:
        cluster.fairway("image", "rm", digest)


def test_a_release_goes_through_all_environments_and_back_without_a_failed_request(
    cluster: Cluster, project: Path
) -> None:
    commands, client, url = guide_commands(), cluster.lab.client(), f"http://{cluster.lab.address('host-2')}:80/"

    def served(host: str = "shop.test") -> dict[str, object]:
        request = ["curl", "-sSf", "--noproxy", "*", "-H", f"Host: {host}", url]
        return json.loads(cluster.lab.run_in(client, request).stdout)

    def release(version: str) -> None:
        (project / "version.txt").write_text(version)
        cluster.fairway(*commands["staging"])
        assert served("staging.shop.test")["version"] == version

    release("1")
    cluster.fairway(*commands["production"])
    with steady_load(cluster, url, rate=20) as finish:
        shutil.copy(project / "later/0002_price.py", project / "orders/migrations")
        (project / "version.txt").write_text("2")
        cluster.fairway(*commands["a preview"])
        assert served("pr-7.shop.test") == {"version": "2", "migrations": 2}
        cluster.fairway("deploy", "--name", "shop")
        assert served() == {"version": "1", "migrations": 1}

        release("2")
        cluster.fairway(*commands["production"])
        assert served() == {"version": "2", "migrations": 2}

        release("breaks in production")
        assert cluster.fairway(*commands["production"], ok=False).returncode == EXIT_ROLLED_BACK
        assert (served()["version"], run_in_task(cluster, "shop/worker", "cat", "version.txt")) == ("2", "2")

        cluster.fairway("rollback", "shop")
        assert served() == {"version": "1", "migrations": 2}
        assert run_in_task(cluster, "shop/worker", "cat", "version.txt") == "1"
        result = finish()
    assert result["ok"] and not result["failed"], result["reasons"]


DATABASE_APP = """
name: ledger
services:
  db:
    image: postgres:15
    command:
      - sh
      - -c
      - >-
        [ -d "$$PGDATA" ] || initdb -U postgres --auth-local trust --auth-host scram-sha-256 --pwfile /run/secrets/db &&
        exec postgres -k /tmp
    secrets: [db]
    volumes: ["data:/data"]
    healthcheck: {test: [CMD, psql, -h, 127.0.0.1, -U, postgres, -c, SELECT], interval: 1s, start_period: 60s}
    stop_signal: SIGINT
    x-fairway: {secret_environment: {PGPASSWORD: db}}
volumes:
  data: {}
secrets:
  db: {x-fairway: {generate: true}}
"""


def test_the_password_of_a_database_is_changed_in_the_order_of_the_guide(cluster: Cluster, tmp_path: Path) -> None:
    def psql(host: str, statement: str) -> tuple[str, ...]:
        return "exec", "ledger/db", "--", "psql", "-h", host, "-U", "postgres", "-tAc", statement

    database_images.load(cluster, "postgres:15", database_images.postgres_root())
    (tmp_path / "compose.yaml").write_text(DATABASE_APP)
    (tmp_path / "password.txt").write_text("the new one\n")
    try:
        cluster.fairway("deploy", str(tmp_path / "compose.yaml"))
        cluster.fairway(*psql("/tmp", "ALTER USER postgres PASSWORD 'the new one'"))
        assert "password authentication failed" in cluster.fairway(*psql("127.0.0.1", "SELECT 1"), ok=False).stderr
        cluster.fairway("secret", "rotate", "ledger_db", str(tmp_path / "password.txt"))
        assert cluster.fairway(*psql("127.0.0.1", "SELECT 1")).stdout == "1\n"
    finally:
        cluster.remove("ledger")


SOPS_APP = """
name: vault
services:
  box:
    image: static-web:1
    init: true
    environment: {PLAIN: "${PASSWORD}"}
    x-fairway: {secret_environment: {HIDDEN: token}}
secrets:
  token: {environment: TOKEN}
"""


def test_sops_gives_a_deploy_its_variables_and_secrets(cluster: Cluster, tmp_path: Path) -> None:
    programs = [conda_programs.program("sops", "go-sops").parent, conda_programs.program("age-keygen", "age").parent]
    environment = os.environ | {
        "PATH": os.pathsep.join([*map(str, programs), str(program_folder()), os.environ["PATH"]]),
        "SOPS_AGE_KEY_FILE": str(tmp_path / "key"),
        "FAIRWAY_SOCKET": str(cluster.lab.socket("host-1")),
        "FAIRWAY_CONFIG": str(tmp_path / "config"),
    }

    def run(line: str) -> str:
        done = subprocess.run(
            ["sh", "-c", line], cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    password, token = "pa$word 'one'", "to=ken #two"
    (tmp_path / "compose.yaml").write_text(SOPS_APP)
    (tmp_path / "secrets.env").write_text(f"PASSWORD={password}\nTOKEN={token}\n")
    run('age-keygen -o key && sops encrypt --in-place --age "$(age-keygen -y key)" secrets.env')
    assert token not in (tmp_path / "secrets.env").read_text()
    (command,) = re.findall(r"^    (sops .*)$", (ROOT / "docs/reference/secrets.md").read_text(), re.MULTILINE)
    try:
        run(command)
        assert run_in_task(cluster, "vault/box", "sh", "-c", 'echo "$PLAIN"; echo "$HIDDEN"').splitlines() == [
            password,
            token,
        ]
        assert "1 unchanged" in run(command)
    finally:
        cluster.remove("vault")
