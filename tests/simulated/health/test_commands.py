"""Commands show the problems that alerts report, and succeed only when their purpose is reached."""

import pytest

from connection.failure import EXIT_TASKS_FAILED
from tests.simulated.access.accounts import add_account, add_tenant, grant
from tests.simulated.health.apps import app, pinned_to, rules, runs
from tests.simulated.volumes import Data, image

SLOW_START = runs("sleep 15; exec httpd -f -p 8000", expose=["8000"])


def states(caller):
    heading, *rows = (line.split() for line in caller.fairway("ls").stdout.splitlines())
    assert heading[-1] == "STATE"
    return {row[0]: row[-1] for row in rows}


def test_ls_has_the_state_of_each_app(make):
    cluster = make()
    cluster.deploy(app("fine", web={}))
    cluster.deploy(app("off", web={"scale": 0}))
    cluster.deploy(app("short", web={"deploy": {"replicas": 2, "placement": {"max_replicas_per_node": 1}}}), "-d")
    cluster.deploy(app("lost", web=pinned_to("none") | rules(ignore=["below-replicas"])), "-d")
    cluster.deploy(app("new", web=SLOW_START), "-d")
    cluster.sleep(5)
    assert states(cluster) == {
        "fine": "healthy",
        "off": "stopped",
        "short": "degraded",
        "lost": "down",
        "new": "starting",
    }
    assert "lost/web" in cluster.fairway("status").stdout


def test_why_follows_an_outage_to_its_full_volume(make):
    cluster = make()
    db = runs("sleep 1; exit 1", expose=["8000"], volumes=["data:/data"])
    cluster.deploy(app(volumes={"data": image("ext4")}, db=db), "-d")
    cluster.sleep(5)
    cluster["host-1"].disks.filled_bytes[Data(cluster, "shop/data").id] = 300 << 20
    cluster.sleep(60)
    (outage, *_) = cluster.json("why", "shop/db")["problems"]
    assert [each["name"] for each in outage["causes"]] == ["restart-loop", "volume-filling"]
    for target in (["shop/db"], ["db.1"], ["shop"], ["shop/data"], []):
        assert "fairway volume grow shop/data" in cluster.fairway("why", *target).stdout
    assert cluster.fairway("why", "host-1").stdout == "No problem of host-1 is known.\n"
    assert "shop/db" in cluster.fairway("why", "shop/dv", ok=False).stderr


def test_a_tenant_sees_neither_the_problems_of_others_nor_those_of_hosts(make):
    cluster = make(workers=1)
    add_tenant(cluster, "red")
    cluster.fairway("image", "load", str(cluster.folder / "image.tar"), "--tenant", "red")
    red = add_account(cluster, "anna", grant("viewer", "red"))
    cluster.deploy(app("secret", db=pinned_to("host-2")))
    cluster.deploy(app(db=pinned_to("host-2")), "--tenant", "red")
    cluster["host-2"].cut_power()
    cluster.sleep(20)
    assert "because host host-2" in cluster.fairway("why", "secret").stdout
    seen = red.fairway("why", "-o", "json").stdout
    assert "shop/db" in seen and "secret" not in seen and "host-down" not in seen


def test_a_deploy_counts_only_the_failures_that_it_sees(make):
    cluster, text = make(), app(db=SLOW_START)
    cluster.deploy(text, "-d")

    def running():
        cluster.poll(lambda: cluster.tasks("shop/db")[-1].status.pid, "a task runs")
        return cluster.container(cluster.tasks("shop/db")[-1])

    for _ in range(4):
        cluster.sleep(1)
        running().kill(1)
    cluster.sleep(1)
    running()
    assert "Deployed" in cluster.deploy(text).stdout and cluster.serving("shop/db")


def test_a_deploy_still_fails_for_a_task_that_goes_on_failing(make):
    cluster, text = make(), app(db=runs("sleep 1; exit 1"))
    for _ in range(2):
        assert cluster.deploy(text, ok=False).returncode == EXIT_TASKS_FAILED


def test_a_drain_names_what_goes_down_and_waits_until_it_is_back(make):
    cluster = make(hosts=3)
    cluster.deploy(app(volumes={"data": image("btrfs", copies=1)}, db=SLOW_START | {"volumes": ["data:/data"]}))
    data = Data(cluster, "shop/data")
    cluster.wait_stored(lambda: data.copies, "it has its copy")
    drained = cluster.fairway("node", "drain", data.home.name)
    (task,) = cluster.serving("shop/db")
    assert "shop/db is down until its task has started elsewhere" in drained.stderr
    assert f"shop/db: ready on {cluster.host_of(task).name}" in drained.stdout
    assert "shop/db: has left host-" in drained.stdout and "gone" not in drained.stdout


def test_a_repeated_drain_still_waits_for_the_task_that_has_moved(make):
    cluster = make(workers=1)
    cluster.deploy(app(db=SLOW_START | {"x-fairway": {"stateful": True}}))
    host = cluster.host_of(cluster.serving("shop/db")[0]).name
    assert "not ready" in cluster.fairway("node", "drain", host, "--timeout", "5s", ok=False).stderr
    cluster.fairway("node", "drain", host)
    assert cluster.serving("shop/db")


def test_a_drain_says_what_stays_down(make):
    cluster = make()
    cluster.deploy(app(volumes={"data": {}}, db={"volumes": ["data:/data"]}))
    drained = cluster.fairway("node", "drain", "host-1")
    assert "shop/db is down until the host is back" in drained.stderr
    assert "shop/db: stopped" in drained.stdout and states(cluster) == {"shop": "down"}


ROTATED = """
name: shop
services:
  migrate: {image: "static-web:1", command: [sleep, "5"], secrets: [password]}
  web:
    image: static-web:1
    init: true
    secrets: [password]
    depends_on: {migrate: {condition: service_completed_successfully}}
secrets: {password: {external: true}}
"""


def test_a_rotation_waits_and_fails_with_its_migration(make, tmp_path):
    cluster, value = make(), tmp_path / "value"
    cluster.fairway("secret", "create", "password", "-", stdin="first")
    cluster.deploy(ROTATED)
    cluster.fairway("secret", "rotate", "password", "-", stdin="second")
    assert [task.generation for task in cluster.serving("shop/web")] == [2]

    def fail_the_migration():
        for task in cluster.serving("shop/migrate"):
            cluster.container(task).kill(1)
        return rotation.done

    value.write_text("third")
    rotation = cluster.start("secret", "rotate", "password", str(value))
    cluster.poll(fail_the_migration, "the rotation ends")
    assert rotation.result().returncode == EXIT_TASKS_FAILED and "migrate" in rotation.result().stderr
    assert "waits until service migrate is completed" in cluster.fairway("why", "shop/web").stdout
    assert "waits until service migrate is completed" in cluster.fairway("ps", "shop/web").stderr


def test_a_token_comes_with_the_address_to_join(make):
    cluster = make()
    assert f"fairway join {cluster['host-1'].address}" in cluster.fairway("token", "create", "--role", "worker").stdout


def test_a_host_that_joins_is_not_down_before_its_first_report(make):
    cluster = make()
    cluster.sleep(30)
    cluster.on_host.append(lambda host: cluster.links.slow_down(host, 0.05))
    cluster.add_host(worker=True)
    cluster.wait_steady()
    assert "no heartbeat" not in (events := cluster.fairway("events").stdout), events


@pytest.mark.parametrize(
    ("policy", "limit"),
    [({"condition": "on-failure", "max_attempts": 3}, "`max_attempts: 3` is used up"), ({"condition": "none"}, "none")],
)
def test_why_says_that_a_task_gets_no_restart_and_how_to_try_again(make, policy, limit):
    cluster = make()
    cluster.deploy(app(api=runs("exit 1", deploy={"restart_policy": policy})), "--detach")
    cluster.sleep(120)
    said = cluster.fairway("why", "shop", ok=False).stdout
    assert "api.1 gets no restart" in said and limit in said and "`fairway restart shop/api`" in said
    before = {task.meta.id for task in cluster.tasks("shop/api")}
    cluster.fairway("restart", "shop/api", "--detach")
    cluster.wait(lambda: {task.meta.id for task in cluster.tasks("shop/api")} - before, "a new task")


def test_ls_does_not_count_a_task_that_runs_and_is_not_ready(make):
    cluster = make()
    cluster.deploy(app(web={}, api=runs("sleep 900", expose=["80"])), "--detach")
    cluster.sleep(5)
    assert cluster.fairway("ls").stdout.splitlines()[1].split()[:3] == ["shop", "2", "1/2"]
    assert cluster.json("ls")[0]["task_running_count"] == 2


def test_a_drain_says_that_a_failed_deploy_must_be_rolled_back_first(make):
    cluster = make(workers=1)
    cluster.deploy(app(web=runs("sleep infinity")))
    cluster.deploy(app(web=runs("exit 1")), ok=False)
    host = cluster.host_of(cluster.serving("shop/web")[0])
    assert "`fairway service rollback shop/web`" in cluster.fairway("node", "drain", host.name, "--detach").stderr
    cluster.fairway("service", "rollback", "shop/web")
    cluster.fairway("node", "drain", host.name)
    assert [cluster.host_of(task) is host for task in cluster.serving("shop/web")] == [False]


def test_promoting_a_canary_that_has_crashed_warns(make):
    cluster = make()
    canary = {"deploy": {"replicas": 2}, "x-fairway": {"rollout": {"strategy": "canary", "steps": [{"tasks": 1}]}}}
    cluster.deploy(app(web=runs("sleep infinity") | canary))
    cluster.deploy(app(web=runs("sleep 30; exit 1") | canary), "--detach")
    cluster.sleep(50)
    assert (
        "tasks of the new version have failed" in cluster.fairway("service", "promote", "shop/web", "--detach").stderr
    )
