"""Deploys keep their word on real hosts: what they say has happened has, in the order that the file asks for."""

from __future__ import annotations

import collections
import hashlib
import json
import math
import os
import random
import signal
import subprocess
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from lab.cluster import Lab
from lab.load import LoadPlan
from tests.disorder.holders import Watch
from tests.system.background import start
from tests.system.cluster import Cluster, steady_load

pytestmark = pytest.mark.lab

HOLDER = """
[ -e /data/lock ] && echo ANOTHER ONE HAS THE DATA OPEN
trap 'sleep 2; rm /data/lock; exit' TERM
touch /data/lock
echo row >> /data/rows
echo "rows: $(wc -l < /data/rows)"
while :; do sleep 0.1; done
"""


class App:
    """An app of its own, deployed by the command line as a script does."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.name = f"kept-{uuid.uuid4().hex[:6]}"
        self.path = cluster.folder / f"{self.name}.yaml"

    def write(self, **services: dict[str, Any]) -> Path:
        """The file; JSON is YAML. `$` needs no escape."""
        usual = {"image": "static-web:1", "stop_grace_period": "1s"}
        project = {
            "name": self.name,
            "services": {name: usual | settings for name, settings in services.items()},
            "volumes": {"d": {}},
        }
        self.path.write_text(json.dumps(project).replace("$", "$$"))
        return self.path

    def deploy(self, code: int = 0, timeout: str = "60s", **services: dict[str, Any]) -> str:
        """What a deploy says, which is to end with this status."""
        done = self.cluster.fairway("deploy", str(self.write(**services)), "--timeout", timeout, ok=False)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr


@pytest.fixture
def app(cluster: Cluster) -> Iterator[App]:
    made = App(cluster)
    yield made
    cluster.let_go(made.name)


def shell(script: str, **settings: Any) -> dict[str, Any]:
    return {"command": ["sh", "-c", script], **settings}


def test_data_have_one_holder_at_a_time_and_outlive_it(app: App) -> None:
    holder = shell(HOLDER, volumes=["/data"], stop_grace_period="10s")
    app.deploy(db=holder)
    app.cluster.fairway("restart", f"{app.name}/db.1")
    app.cluster.wait(lambda: "rows: 2" in app.cluster.fairway("logs", app.name).stdout, "the second one takes signals")
    app.deploy(db=holder | {"environment": {"V": "2"}})
    logs = app.cluster.fairway("logs", app.name).stdout
    assert "ANOTHER ONE" not in logs
    assert "rows: 3" in logs


def test_a_program_that_only_its_own_host_reaches_replaces_none(app: App) -> None:
    def web(address: str) -> dict[str, Any]:
        return {"ports": ["8000"], "command": ["httpd", "-f", "-p", address, "-h", "/www"]}

    app.deploy(web=web("8000"))
    app.cluster.wait(
        lambda: "answers on 127.0.0.1 only" in app.deploy(4, "3s", web=web("127.0.0.1:8000")), "the deploy says why"
    )
    ready = [task for task in app.cluster.tasks(app.name) if task["status"]["ready"]]
    assert [task["spec"]["container"]["command"]["values"][3] for task in ready] == ["8000"]


def test_a_run_is_as_if_it_were_here(cluster: Cluster) -> None:
    def run(*command: str) -> subprocess.CompletedProcess[bytes]:
        with start(cluster, "run", "static-web:1", "--", *command) as process:
            output, errors = process.communicate(timeout=120)
        return subprocess.CompletedProcess(command, process.returncode, output, errors)

    assert run("printf", "abc").stdout == b"abc"
    zeros = "head -c 3000000 /dev/zero"
    long = run("sh", "-c", f"{zeros}; {zeros} | sha256sum >&2; exit 5")
    assert long.returncode == 5
    assert len(long.stdout) == 3_000_000
    assert hashlib.sha256(long.stdout).hexdigest().encode() in long.stderr
    assert run("nosuch").returncode == 127
    assert run("/www/index.html").returncode == 126
    with start(cluster, "run", "static-web:1", "--", "sh", "-c", "echo begun; sleep 98765") as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"begun\n"
        process.send_signal(signal.SIGTERM)
        assert process.wait(timeout=60) == 143
    cluster.wait(lambda: not any(task["app"].startswith("run-") for task in cluster.tasks()), "its task has ended")


@pytest.mark.release
def test_a_log_ends_while_more_is_written_and_has_whole_lines(app: App) -> None:
    script = "head -c 100000 /dev/zero | tr '\\0' x; echo; while :; do echo more; done"
    app.deploy(web=shell(script, logging={"options": {"max-size": "1m", "max-file": "3"}}))  # all of it is read
    with start(app.cluster, "logs", f"{app.name}/web.1") as logs:
        assert logs.stdout is not None
        lines = iter(logs.stdout)
        first = next(lines)
        assert first in (b"x" * 100_000 + b"\n", b"more\n")  # the oldest may be gone
        for _ in lines:
            pass
        assert logs.wait(timeout=60) == 0


@pytest.mark.release
def test_whatever_fails_each_deploy_says_what_runs(app: App) -> None:
    """A migration that fails now and then, tasks that are killed, daemons that start again; all under load."""
    cluster, seed = app.cluster, int(os.environ.get("FAIRWAY_TEST_SEED", "13"))
    choose, migrated, good = random.Random(seed), set[str](), ""
    watch = Watch(Lab.open(cluster.lab.name))  # of the containers themselves
    web_kills: list[float] = []  # of this update, in Unix seconds
    killed: set[str] = set()  # ids of tasks
    requests = collections.Counter[str]()

    def of(service: str, *options: str) -> list[dict[str, Any]]:
        return list(cluster.json("ps", f"{app.name}/{service}", *options))

    def version_of(task: dict[str, Any]) -> str:
        return str(task["spec"]["container"]["environment"]["V"])

    def disturb() -> None:
        what = choose.choice(["nothing", "web", "db", "daemon"])
        if what == "daemon":
            cluster.restart(choose.choice(cluster.lab.hosts()))
        elif what != "nothing":
            running, now = {task["meta"]["id"] for task in of(what) if task["status"]["ready"]}, time.time()
            if not cluster.fairway("signal", "-s", "KILL", f"{app.name}/{what}", ok=False).returncode:
                killed.update(running)
            if what == "web":
                web_kills.append(now)

    def serving() -> list[str]:
        return [version_of(task) for task in of("web") if task["status"]["ready"] and task["meta"]["id"] not in killed]

    def update(number: int) -> None:
        nonlocal good, migrated
        version, fails = {"V": str(number)}, number > 1 and choose.random() < 0.4
        completed = {"migrate": {"condition": "service_completed_successfully"}}
        path = app.write(
            db=shell(
                "while :; do sleep 0.1; done",
                volumes=["d:/data"],
                environment=version | {"DISORDER": f"{app.name}/db {number} alone"},
            ),
            migrate=shell(f"sleep 0.5; exit {int(fails)}", restart="no", environment=version, depends_on=["db"]),
            web={"environment": version, "depends_on": completed, "deploy": {"replicas": 2}, "expose": ["8000"]},
        )
        with start(cluster, "deploy", str(path), "--timeout", "90s") as deploy:
            assert deploy.stdout is not None
            assert b"Deploying" in deploy.stdout.readline()
            time.sleep(choose.uniform(0.0, 3.0))
            disturb()
            said = b" ".join(deploy.communicate(timeout=120)).decode()
        migrated |= {version_of(task) for task in of("migrate", "-a") if task["status"]["state"] == "exited"}
        assert {version_of(task) for task in of("web", "-a") if task["node_id"]} <= migrated
        assert deploy.returncode == (7 if fails else 0), (seed, number, said)
        good = good if fails else str(number)
        cluster.wait(lambda: serving() == [good] * 2, f"web runs version {good}")
        cluster.wait_served(f"{app.name}/web", 8000)

    def update_under_load(number: int) -> None:
        web_kills.clear()
        with steady_load(cluster, f"http://{cluster.vip(f'{app.name}/web')}:8000/", rate=50) as finish:
            update(number)
            load = finish()
        requests.update(answered=load["ok"], failed=load["failed"], kills_of_web=len(web_kills))
        excused_from = min(web_kills, default=math.inf) - LoadPlan.timeout_seconds  # those under way fail too
        assert all(each["unix_seconds"] > excused_from for each in load["failures"]), (seed, number, load["reasons"])

    try:
        update(1)
        for number in range(2, int(os.environ.get("FAIRWAY_TEST_UPDATES", "4")) + 1):
            update_under_load(number)
    finally:
        watch.stop()
    print(f"{len(migrated)} migrations succeeded; requests: {dict(requests)}")  # noqa: T201
    assert requests["answered"]
    assert watch.most == 1, "it saw who holds the data"
    assert not watch.found
