"""What commands print is true, says it once, and names the next step."""

import json
import re

import pytest

from cli.progress import rollouts
from connection.failure import EXIT_TASKS_FAILED
from proto.faults_pb2 import CheckServingReply
from tests.simulated.health.apps import app, runs
from tests.simulated.volumes import Data, image
from tests.simulated.world.disks.host_disks import HostDisks

CRASHES = runs("sleep 1; exit 1")
WITH_DATA = {"volumes": ["data:/data"]}


def listens_after(seconds, **more):
    return runs(f"sleep {seconds}; exec httpd -f -p 8000", expose=["8000"], **more)


@pytest.mark.parametrize("runs_s", [1, 8])
def test_a_crashing_worker_is_not_called_ready_again_and_again(make, runs_s):
    worker = runs(f"sleep {runs_s}; exit 1", depends_on=["db"])
    said = make().deploy(app(db={}, worker=worker, web=listens_after(120)), ok=False)
    assert said.returncode == EXIT_TASKS_FAILED
    assert said.stdout.count("1/1 ready") - said.stdout.count("db: 1/1 ready") <= (runs_s > 3), said.stdout
    assert "worker.1 failed: exit code 1" in said.stdout
    assert said.stderr.count("in a row") == 1 and "to restart after 6 failures in a row: exit code 1" in said.stderr


def test_a_worker_that_recovers_is_called_ready_once(make):
    cluster = make()
    cluster.simulation.later(2, lambda: cluster.container(cluster.serving("shop/worker")[0]).kill(1))
    said = cluster.deploy(app(worker=runs("sleep infinity"))).stdout
    assert said.index("worker.1 failed") < said.index("worker: 1/1 ready") and said.count("1/1 ready") == 1


def test_a_site_that_old_tasks_serve_is_not_called_unready(make):
    cluster = make()
    cluster.deploy(app(web=listens_after(0, scale=2)))
    said = cluster.deploy(app(web=listens_after(25, scale=2))).stdout
    assert "web: waiting, 2 older tasks serving, 0/2 new ready" in said and "0/2 ready" not in said


def test_services_are_not_gone_while_a_deploy_waits_for_its_routes(make, monkeypatch):
    def check_serving(*_):
        rollouts.time.sleep(1)  # on the simulated clock
        state = CheckServingReply.STATE_SERVED if cluster.simulation.now_s > 20 else CheckServingReply.STATE_WAITING
        return CheckServingReply(state=state, errors=["no proxy"])

    cluster = make()
    monkeypatch.setattr(rollouts, "check_serving", check_serving)
    lines = re.findall(r"^ +[\d.]+s  (.*)$", cluster.deploy(app(shop={})).stdout, re.MULTILINE)
    assert lines == ["shop: 1/1 ready", "app shop: waiting, not served yet; no proxy", "app shop: served"]


def test_the_history_calls_a_crashing_revision_failing(make):
    cluster = make()
    cluster.deploy(app(web=listens_after(0)))
    cluster.deploy(app(web=listens_after(20)), "-d")
    assert re.search(r" rolling out  ", cluster.fairway("service", "history", "shop/web").stdout)
    cluster.deploy(app(web=CRASHES | {"expose": ["8000"]}), "-d")
    cluster.sleep(30)
    history = cluster.fairway("service", "history", "shop/web")
    assert "rolling out, failing" in history.stdout and "in a row: exit code 1" in history.stderr


def test_a_full_volume_and_its_remedy_show_wherever_its_task_fails(make):
    cluster, text = make(), app(volumes={"data": image("ext4")}, db=CRASHES | WITH_DATA | {"expose": ["8000"]})
    cluster.deploy(text, "-d")
    cluster.sleep(5)
    cluster["host-1"].disks.filled_bytes[Data(cluster, "shop/data").id] = 300 << 20
    cluster.sleep(60)
    volumes = cluster.fairway("volume", "ls")
    assert "include snapshots and the file system's overhead" in volumes.stdout
    for said in (volumes, cluster.fairway("ps"), cluster.deploy(text, ok=False)):
        assert said.stderr.count("fairway volume grow shop/data SIZE") == 1, said.args
    assert not cluster.fairway("volume", "ls", "-q").stderr


def test_removing_a_host_with_set_aside_data_does_not_threaten_the_database(make):
    cluster = make(hosts=3)
    cluster.deploy(app(volumes={"data": image("btrfs", copies=1)}, db=WITH_DATA))
    data = Data(cluster, "shop/data")
    cluster.wait_stored(lambda: data.copies, "it has its copy")
    (old := data.home).cut_power()
    cluster.wait_leader()
    cluster.wait_stored(lambda: data.volume.failover.kept_as, "the copy takes over")
    assert "no task uses: volume shop/data@lost-" in cluster.fairway("node", "rm", old.name, ok=False).stderr
    said = cluster.fairway("node", "rm", "--force", old.name).stdout
    assert "set aside there are given up: volume shop/data@lost-" in said
    assert "empty" not in said and "restore" not in said
    cluster.wait_serving("shop/db", 1)


@pytest.mark.parametrize("before", [{}, image("xfs")], ids=["local", "xfs"])
def test_advice_for_copies_on_an_ext4_host_names_a_way_that_is_open(make, monkeypatch, before):
    async def on_ext4(disks, place, describe=HostDisks.describe):
        pool = await describe(disks, place)
        pool.reflinks = False
        return pool

    def deploy(volume, ok=False):
        return cluster.deploy(app(volumes={"data": volume}, db=WITH_DATA), ok=ok).stderr

    monkeypatch.setattr(HostDisks, "describe", on_ext4)
    cluster = make(workers=1)
    deploy(before, ok=True)
    refused = deploy(image("xfs", copies=1))
    assert "`filesystem: btrfs`" in refused and "fairway volume convert" not in refused
    options = ["--driver", "image", "--size", "300m", "--copies", "1", "--filesystem", "xfs"]
    refused = cluster.fairway("volume", "convert", "shop/data", *options, ok=False).stderr
    assert "`filesystem: btrfs`" in refused and "beside the old data" not in refused
    assert "deploy again: fairway volume convert shop/data" in deploy(image("btrfs", copies=1))


def test_logs_say_which_lines_are_of_ended_tasks(make):
    cluster = make()
    cluster.deploy(app(web=runs("echo old; sleep infinity")))
    assert not cluster.fairway("logs", "shop").stderr
    cluster.deploy(app(web=runs("echo new; sleep infinity")))
    piped = cluster.fairway("logs", "--tail", "2", "shop/web")
    assert piped.stdout == "web.1 | old\nweb.1 | new\n" and piped.stderr.count("ended tasks") == 1
    records = map(json.loads, cluster.fairway("logs", "-o", "json", "shop").stdout.splitlines())
    assert [(each["text"], each["task_ended"]) for each in records] == [("old", True), ("new", False)]


def test_df_says_how_a_named_volume_is_removed(make):
    cluster = make()
    cluster.deploy(app(volumes={"data": {}}, db=WITH_DATA))
    assert re.search(r"shop/data .* stay until `fairway volume rm`", cluster.fairway("df", "-v").stdout)
