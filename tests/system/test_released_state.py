"""What an earlier release has stored opens whole in this one, and its tasks run on.

The release comes from this repository's history; without it there is nothing to compare with.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raft.features import FEATURE_LEVEL
from tests.system.cluster import ROOT, Cluster, run_in_task, steady_load
from tests.system.conftest import keep_logs, make_lab
from tests.system.test_mixed_versions import all_ready, let_lead

pytestmark = pytest.mark.lab

DATABASE = "/var/lib/fairway/raft/cluster.sqlite"
RELEASED = "7d1748f"  # 0.1.0, feature level 2
APP = """
name: site
services:
  web:
    image: static-web:1
    ports: ["8080:8000"]
    environment: {COLOUR: blue}
    volumes: ["data:/data"]
    secrets: [password]
    configs: [{source: settings, target: /settings}]
    stop_grace_period: 1s
    deploy: {replicas: 2, labels: {tier: front}}
    x-fairway: {disruption_budget: {max_unavailable: 1}}
  nightly:
    image: static-web:1
    command: "true"
    deploy: {mode: replicated-job}
    x-fairway: {schedule: {cron: "0 3 * * *"}}
volumes: {data: {}}
secrets: {password: {external: true}}
configs: {settings: {external: true}}
"""
WEB = """
name: site
services:
  web:
    image: static-web:1
    init: true
    ports: ["8080:8000"]
    environment: {{LEADER: {leader}}}
    deploy: {{mode: global, update_config: {{parallelism: 0}}}}
"""
TABLES = ("apps", "services", "volumes", "networks", "task_files", "tenants", "leases")


@pytest.fixture(scope="module")
def build(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The release's source tree: one for all tests, so that it is compiled once."""
    build = tmp_path_factory.mktemp("released")
    packed = subprocess.run(["git", "-C", ROOT, "archive", RELEASED], capture_output=True, check=False)
    if packed.returncode:
        pytest.skip(f"the history of this clone does not reach back to {RELEASED}")
    subprocess.run(["tar", "x", "-C", build], input=packed.stdout, check=True)
    return build


@pytest.fixture
def released(build: Path, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Hosts that run the release: one, unless the test asks for more."""
    with make_lab(getattr(request, "param", 1), build=build) as lab:
        yield Cluster(lab, tmp_path)
        keep_logs(lab)


def stored(cluster: Cluster) -> dict[str, list[str]]:
    """Each object as people read it with sqlite3."""
    asked = {table: f"select text from {table} order by id" for table in TABLES}
    return {
        table: cluster.lab.run_in("host-1", ["sqlite3", "-cmd", ".timeout 10000", DATABASE, query]).stdout.splitlines()
        for table, query in asked.items()
    }


def containers(cluster: Cluster) -> set[str]:
    return {task["meta"]["id"] for task in cluster.tasks("web") if task["status"]["state"] == "running"}


def by_released_client(cluster: Cluster, build: Path, *arguments: str) -> str:
    """What the release's own command line prints."""
    environment = {"FAIRWAY_SOCKET": str(cluster.lab.socket("host-1")), "PYTHONPATH": str(build), "NO_COLOR": "1"}
    command = [sys.executable, "-P", "-m", "cli.main", *arguments]
    done = subprocess.run(command, env=os.environ | environment, cwd=build, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_state_of_the_release_before_opens_whole(released: Cluster, build: Path, tmp_path: Path) -> None:
    cluster = released
    cluster.load_image("static-web")
    cluster.fairway("secret", "create", "password", "-", text_in="hush")
    cluster.fairway("config", "create", "settings", "-", text_in="plain")
    (tmp_path / "compose.yaml").write_text(APP)
    file = str(tmp_path / "compose.yaml")
    by_released_client(cluster, build, "deploy", file)
    run_in_task(cluster, "site/web", "sh", "-c", "echo kept > /data/file")
    cluster.wait(lambda: all(rows and all(rows) for rows in stored(cluster).values()), "each row has its text")
    before, running = stored(cluster), containers(cluster)
    assert len(running) == 2

    cluster.lab.change_build("host-1", None)
    cluster.wait(lambda: cluster.json("status")["cluster"]["feature_level"] == FEATURE_LEVEL, "the level rises")
    cluster.wait_steady()
    assert stored(cluster) == before
    assert containers(cluster) == running
    kept = run_in_task(cluster, "site/web", "cat", "/data/file", "/run/secrets/password", "/settings")
    assert kept.split() == ["kept", "hushplain"]
    assert "services: 2 unchanged" in cluster.fairway("plan", file).stdout

    by_released_client(cluster, build, "deploy", file)
    by_released_client(cluster, build, "scale", "web=3")
    cluster.wait(lambda: cluster.ready("web", 3, "host-1"), "the third task runs")
    assert len(json.loads(by_released_client(cluster, build, "ps", "web", "-o", "json"))) == 3
    assert "kept" in by_released_client(cluster, build, "exec", "site/web", "--", "cat", "/data/file")
    assert containers(cluster) > running

    cluster.fairway("scale", "web=0")
    cluster.wait(lambda: not containers(cluster), "its tasks have stopped")
    (folder,) = cluster.lab.paths.host_state("host-1").glob("fairway/volumes/*/data")
    folder.parent.rename(folder.parents[2] / "elsewhere")
    cluster.fairway("scale", "web=1")
    cluster.wait(
        lambda: "its data are missing" in cluster.fairway("ps", "web").stdout, "the old volume is not made anew"
    )


@pytest.mark.parametrize("released", [3], indirect=True)
def test_hosts_of_the_release_and_of_this_version_work_together_whoever_leads(released: Cluster) -> None:
    cluster, old, new = released, "host-1", "host-2"
    cluster.load_image("static-web")
    cluster.deploy(WEB.format(leader="first"))
    cluster.wait_served("web", 8000)
    cluster.lab.client()

    def upgraded() -> bool:
        levels = [view["node"]["description"]["feature_level"] for view in cluster.json("node", "ls", host=new)]
        return FEATURE_LEVEL in levels and all_ready(cluster)

    with steady_load(cluster, f"http://{cluster.lab.address(new)}:8080/", rate=50) as finish:
        cluster.lab.change_build(new, None)
        cluster.wait(upgraded, "one host is upgraded")
        for leader, asked in ((new, old), (old, new)):
            # The release refuses until the restarted host is connected to the leader again.
            cluster.wait(lambda leader=leader: cluster.leader() == leader or let_lead(cluster, leader), "it leads")
            cluster.deploy(WEB.format(leader=leader), host=asked)
            for name in {task["meta"]["name"] for task in cluster.tasks("web")}:
                said = cluster.fairway("exec", name, "--", "sh", "-c", "echo $LEADER", host=asked)
                assert said.stdout.strip() == leader
            cluster.fairway("logs", "web", host=asked)
        result = finish()
    assert result["failed"] == 0, result["reasons"]
