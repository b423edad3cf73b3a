"""A problem has one next step, which destroys nothing, and the overview says when it began."""

import ast
import re
from pathlib import Path

import daemon
from proto.summaries_pb2 import GetOverviewRequest
from tests.simulated.health.apps import app, pinned_to, runs

DAEMON = Path(daemon.__file__).parent
WITH_PROBLEMS = (
    *DAEMON.glob("monitoring/health/**/*.py"),
    DAEMON / "leader/orchestration/placement/candidate.py",
    DAEMON / "leader/orchestration/placement/volume_problems.py",
)
DESTROYS = re.compile(r"fairway (\w+ )*(rm|reset|recover|leave|down)\b|--force")


def overview(cluster):
    return cluster.call(cluster.control(cluster.leader()).GetOverview, GetOverviewRequest())


def test_a_lost_host_is_explained_once(make):
    cluster = make(workers=1)
    lost = cluster.hosts[-1]
    stateful = pinned_to(lost.name) | {"x-fairway": {"stateful": True}}
    cluster.deploy(app(db=stateful, queue=pinned_to(lost.name), search=pinned_to(lost.name)))
    lost.cut_power()
    cluster.sleep(60)
    output = cluster.fairway("why", ok=False).stdout
    assert all(f"service shop/{name} (down)" in output for name in ("db", "queue", "search"))
    assert output.count("What to do") == 1 and not DESTROYS.search(output)
    assert not DESTROYS.search(cluster.fairway("doctor", ok=False).stdout)


def test_no_problem_advises_a_command_that_destroys():
    def texts(path):
        nodes = list(ast.walk(ast.parse(path.read_text())))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        return (str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)

    assert [(path.name, text) for path in WITH_PROBLEMS for text in texts(path) if DESTROYS.search(text)] == []


def test_a_long_restart_loop_is_dated_from_its_start(make):
    cluster = make()
    cluster.deploy(app(worker=runs("sleep 1; exit 1")), "-d")
    (service,) = cluster.json("service", "ls")
    cluster.sleep(600)
    (problem,) = overview(cluster).problems
    assert problem.since_unix_ms - service["service"]["meta"]["created_unix_ms"] < 60_000


def test_project_files_are_not_listed_among_the_changes(make):
    cluster = make()
    (cluster.folder / "site.conf").write_text("listen 80\n")
    cluster.deploy(app(web={"volumes": ["./site.conf:/etc/site.conf:ro"]}))
    assert cluster.fairway("events").stdout.count(" loaded") == 2
    assert [event.subject for event in overview(cluster).changes if event.kind == "image"] == [
        "docker.io/library/static-web:1"
    ]
