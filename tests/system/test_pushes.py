"""Ten pushes in a row reach a site with PostgreSQL, while clients use its route and its port."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from connection.failure import EXIT_OK, EXIT_TASKS_FAILED
from tests.system.cluster import steady_load
from tests.volumes import database_images

pytestmark = [pytest.mark.lab, pytest.mark.release(seconds=150)]

CANCELLED, RENAMED, FAILING = (2, 3, 7), 5, 8
DATABASE = """
initdb -U shop -A trust && echo "host all all all trust" >> "$$PGDATA/pg_hba.conf" && exec postgres -h '*' -k /tmp
"""
# A step and the note that it is done are two transactions, so a migration that is cut or doubled repeats the step.
MIGRATION = """
psql -c 'create table if not exists steps (n int); create table if not exists done (n int)'
n=$$(psql -Atc 'select coalesce(max(n), -1) + 1 from done')
while [ $$n -le $$RELEASE ]; do
    psql -c "insert into steps values ($$n)"; sleep 4; psql -c "insert into done values ($$n)"; n=$$((n + 1))
done
"""
WEB = """
psql -Atc "select n from done where n = $$RELEASE" > /tmp/index.html; exec httpd -f -p 8000 -h /tmp
"""


def compose(release):
    def service(script, **keys):
        variables = {"RELEASE": str(release), "PGHOST": "db", "PGUSER": "shop"}
        return {"image": "postgres:15", "init": True, "command": ["sh", "-ec", script], "environment": variables} | keys

    check = {"test": ["CMD", "pg_isready", "-h", "127.0.0.1"], "interval": "1s", "start_period": "60s"}
    web = service(WEB, ports=["8071:8000"], depends_on={"migrate": {"condition": "service_completed_successfully"}})
    web["x-fairway"] = {"http": {"port": 8000, "routes": [{"path": "/"}]}}
    migration = "psql -c 'alter table missing add n int'" if release == FAILING else MIGRATION
    services = {
        "db": service(DATABASE, environment={}, volumes=["data:/data"], healthcheck=check, stop_signal="SIGINT"),
        "migrate": service(migration, restart="no", depends_on={"db": {"condition": "service_healthy"}}),
        "web" if release < RENAMED else "app": web,
    }
    return json.dumps({"name": "pushes", "services": services, "volumes": {"data": {}}})


def steps(cluster):
    query = ["psql", "-U", "shop", "-Atc", "select n from steps order by n"]
    return [int(line) for line in cluster.fairway("exec", "pushes/db", "--", *query).stdout.split()]


def cancel_push(cluster, path, release):
    """Kills the command in the middle of its migration, as a pipeline does."""
    own = {"FAIRWAY_SOCKET": str(cluster.lab.socket("host-1")), "FAIRWAY_CONFIG": str(cluster.folder / "config")}
    command = [sys.executable, "-m", "cli.main", "deploy", str(path)]
    with subprocess.Popen(command, env=os.environ | own, stdin=subprocess.DEVNULL) as process:
        try:
            cluster.wait(lambda: release in steps(cluster), "its migration is at work")
        finally:
            process.kill()


def test_no_step_runs_twice_and_no_request_fails(cluster, tmp_path, request):
    database_images.load(cluster, "postgres:15", database_images.postgres_root())
    request.addfinalizer(lambda: cluster.remove("pushes"))
    (path := tmp_path / "compose.yaml").write_text(compose(0))
    cluster.fairway("deploy", str(path))
    cluster.lab.client()
    url = f"http://{cluster.lab.address('host-2')}"
    with steady_load(cluster, f"{url}:80/", rate=50) as route, steady_load(cluster, f"{url}:8071/", rate=50) as port:
        for release in range(1, 11):
            path.write_text(compose(release))
            if release in CANCELLED:
                cancel_push(cluster, path, release)
            else:
                done = cluster.fairway("deploy", str(path), ok=False)
                assert done.returncode == (EXIT_TASKS_FAILED if release == FAILING else EXIT_OK), done
        results = [route(), port()]
    assert steps(cluster) == list(range(11))
    for result in results:
        assert not result["failed"], result["reasons"]
        served = {answer.strip() for answer in result["answers"]}
        assert {"0", str(RENAMED), "10"} <= served and served.isdisjoint(("", str(FAILING)))
