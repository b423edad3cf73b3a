"""From Docker Swarm and Docker Compose to Fairway, by the steps that `fairway import` writes."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.dockerd import Dockerd
from lab import images
from tests.system.cluster import ROOT, Cluster, run_in_task

pytestmark = [pytest.mark.lab, pytest.mark.release]

IMAGE = "moving:1"
STACKS = {
    "shop": """
version: "3.8"
services:
  db:
    image: moving:1
    stop_grace_period: 1s
    command: sh -c 'cp /run/secrets/password /data/seen; chown -R 70:70 /data; chmod 700 /data; exec sleep 1000'
    secrets: [password]
    volumes: ["data:/data"]
    networks: {back: {aliases: [database]}}
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.hostname == old-2]}}
  web:
    image: moving:1
    stop_grace_period: 1s
    command: httpd -f -p 8000 -h /srv
    environment: {DB_PASSWORD: "pa$$s'w"}
    configs: [{source: page, target: /srv/index.html}]
    networks: [back]
    deploy: {replicas: 2, endpoint_mode: dnsrr, update_config: {order: start-first}}
networks: {back: {}}
volumes: {data: {}}
configs: {page: {file: ./page.html}}
secrets: {password: {file: ./password}}
""",
    "blog": """
version: "3.8"
services:
  app:
    image: moving:1
    stop_grace_period: 1s
    command: sh -c 'date > /posts/first; exec sleep 1000'
    volumes: ["posts:/posts", "@FOLDER@/uploads:/uploads"]
    networks: [shop]
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.hostname == old-1]}}
networks: {shop: {external: true, name: shop_back}}
volumes: {posts: {}}
""",
    "agents": """
version: "3.8"
services:
  agent: {image: "moving:1", stop_grace_period: 1s, command: sleep 1000, deploy: {mode: global, endpoint_mode: dnsrr}}
""",
}


@pytest.fixture
def docker_hosts() -> Iterator[tuple[Dockerd, Dockerd]]:
    """A Swarm of two hosts with STACKS on it, and a container of a Compose project on the second."""
    with Dockerd("old-1") as manager, Dockerd("old-2") as worker:
        manager.connect(worker, ("10.98.0.1/24", "10.98.0.2/24"))
        manager.docker("swarm", "init", "--advertise-addr", "10.98.0.1")
        token = manager.docker("swarm", "join-token", "-q", "worker").strip()
        worker.docker("swarm", "join", "--token", token, "--advertise-addr", "10.98.0.2", "10.98.0.1:2377")
        layer = images.base_root().layer()
        for host in (manager, worker):
            (host.folder / "root.tar").write_bytes(layer)
            host.docker("import", "--change", "ENV LANG=C", str(host.folder / "root.tar"), IMAGE)
        files = {"page.html": "a page\n", "password": "hunter2", "uploads/cat": "miau\n"}
        (manager.folder / "uploads").mkdir()
        for name, text in files.items():
            (manager.folder / name).write_text(text)
        for name, text in STACKS.items():
            path = manager.folder / f"{name}.yaml"
            path.write_text(text.replace("@FOLDER@", str(manager.folder)))
            manager.docker("stack", "deploy", "--resolve-image", "never", "-c", str(path), name)
        labels = ["--label", "com.docker.compose.project=wiki", "--label", "com.docker.compose.service=app"]
        command = ["sh", "-c", "echo home > /pages/home; exec sleep 1000"]
        worker.docker(
            "run",
            "-d",
            "--stop-timeout",
            "1",
            *labels,
            "--name",
            "wiki-app-1",
            "-v",
            "wiki_pages:/pages",
            IMAGE,
            *command,
        )
        yield manager, worker


def test_a_swarm_and_a_compose_project_move_with_their_data(
    cluster: Cluster, docker_hosts: tuple[Dockerd, Dockerd], tmp_path: Path
) -> None:
    manager, worker = docker_hosts

    def running() -> int:
        return sum(task["Status"]["State"] == "running" for task in manager.get("/tasks"))

    cluster.wait(lambda: running() == 6, "the Swarm runs")
    before = manager.get("/services"), [task["ID"] for task in manager.get("/tasks")]
    took = ("--to", str(tmp_path), "--with-secrets")
    cluster.fairway("import", "swarm", "--docker-host", f"unix://{manager.socket}", *took)
    cluster.fairway("import", "compose", "--docker-host", f"unix://{worker.socket}", *took)
    assert before == (manager.get("/services"), [task["ID"] for task in manager.get("/tasks")])

    programs = _programs(tmp_path / "bin", {"old-1": manager, "old-2": worker})
    try:
        for app, host in (("shop", manager), ("blog", manager), ("agents", manager), ("wiki", worker)):
            _move(
                cluster,
                tmp_path / app,
                {"PATH": f"{programs}:{os.environ['PATH']}", "DOCKER_HOST": f"unix://{host.socket}"},
            )
        assert running() == 0
        db = run_in_task(cluster, "shop/db", "sh", "-c", "cat /data/seen; stat -c ' %u %g %a' /data")
        assert db == "hunter2 70 70 700\n"
        assert run_in_task(cluster, "shop/web", "sh", "-c", "echo $DB_PASSWORD") == "pa$s'w\n"
        blog = "wget -qO- http://web.shop:8000/; cat /uploads/cat; wc -l < /posts/first"
        assert run_in_task(cluster, "blog/app", "sh", "-c", blog) == "a page\nmiau\n1\n"
        assert run_in_task(cluster, "wiki/app", "cat", "/pages/home") == "home\n"
        assert len(cluster.tasks("agents/agent")) == len(cluster.lab.hosts())
    finally:
        for app in ("blog", "shop", "agents", "wiki"):
            cluster.let_go(app)
        cluster.settle()
        cluster.fairway("secret", "rm", "shop_password", ok=False)


def _move(cluster: Cluster, folder: Path, environment: dict[str, str]) -> None:
    """Types the commands of an app's plan, up to where all is well."""
    plan = (folder / "MOVE.md").read_text().partition("## Afterwards")[0]
    commands = "".join(re.findall(r"^    (.*\n)", plan, flags=re.MULTILINE))
    environment = os.environ | environment | {"FAIRWAY_SOCKET": str(cluster.lab.socket("host-1"))}
    done = subprocess.run(
        ["bash", "-e", "-o", "pipefail", "-c", commands],
        cwd=folder,
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, f"{commands}\n{done.stdout}\n{done.stderr}"


def _programs(folder: Path, hosts: dict[str, Dockerd]) -> Path:
    """`fairway`, `docker`, and an `ssh` that leads to one of the Docker hosts."""
    folder.mkdir()
    one = next(iter(hosts.values())).environment
    cases = "".join(f"root@{name}) export DOCKER_HOST=unix://{host.socket};;\n" for name, host in hosts.items())
    docker = one["PATH"].split(":")[2]
    texts = {
        "fairway": f'PYTHONPATH={ROOT} exec {sys.executable} -m cli.main "$@"',
        "docker": f'LD_LIBRARY_PATH={one["LD_LIBRARY_PATH"]} exec {docker}/docker "$@"',
        "ssh": f'case $1 in\n{cases}*) exit 255;;\nesac\nshift\nexec sh -c "$*"',
    }
    for name, text in texts.items():
        (folder / name).write_text(f"#!/bin/sh\n{text}\n")
        (folder / name).chmod(0o755)
    return folder
