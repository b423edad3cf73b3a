"""A restore or a rename reports success only when no task can serve the replaced data any more."""

from __future__ import annotations

import pytest

from connection.failure import EXIT_TIMED_OUT
from proto.objects_pb2 import TASK_STATE_LOST, Task
from tests.simulated.backups import add_target
from tests.simulated.data_backups.app import read, write
from tests.simulated.trash.app import deploy, down, follow, load


def on_a_follower(cluster, **service):
    """Returns the host and the task of a service, and the output of a command whose undo replaces its data."""
    host = cluster.followers()[0]
    service["deploy"] = {"placement": {"constraints": [f"node.hostname == {host.name}"]}}
    cluster.load_image()
    deploy(cluster, **service)
    write(cluster, rows="mine")
    removed = down(cluster, "--volumes")
    deploy(cluster, **service)
    write(cluster, rows="replaced")
    return host, cluster.serving("db/s")[0], removed


def wait_lost(cluster, task) -> None:
    cluster.wait_stored(lambda: cluster.store.get(Task, task.meta.id).status.state == TASK_STATE_LOST, "it is lost")


@pytest.mark.parametrize("before", ["nothing", "lost", "scaled to 0"])
def test_a_restore_waits_for_a_task_on_a_silent_host(cluster, before):
    host, task, removed = on_a_follower(cluster)
    container = cluster.container(task)
    host.kill_daemon()
    if before == "scaled to 0":
        cluster.fairway("scale", "db/s=0")
    elif before != "nothing":
        wait_lost(cluster, task)
    late = follow(cluster, removed, "--timeout", "90s", ok=False)
    assert late.returncode == EXIT_TIMED_OUT and container.read("/data/rows") == b"replaced"
    assert f"{host.name} does not answer" in late.stderr and "Restored" not in late.stdout
    cluster.make_whole()
    cluster.fairway("scale", "db/s=1")
    assert read(cluster, "rows") == "mine"


def test_a_restore_is_refused_while_a_kept_task_may_serve(cluster):
    host, task, removed = on_a_follower(cluster, **{"x-fairway": {"on_disconnect": "keep"}})
    host.kill_daemon()
    wait_lost(cluster, task)
    assert f"fairway host drain {host.name}" in follow(cluster, removed, ok=False).stderr
    cluster.make_whole()
    assert read(cluster, "rows") == "replaced"
    follow(cluster, removed)
    assert read(cluster, "rows") == "mine"


def test_the_wait_ends_when_the_host_has_returned_and_stopped_the_task(cluster):
    host, task, removed = on_a_follower(cluster)
    host.kill_daemon()
    wait_lost(cluster, task)
    cluster.simulation.later(60, host.start_daemon)
    began_s = cluster.simulation.now_s
    follow(cluster, removed)
    assert cluster.simulation.now_s > began_s + 60
    assert read(cluster, "rows") == "mine" and cluster.serving("db/s")[0].meta.id != task.meta.id


def test_a_rename_waits_for_a_task_on_a_silent_host(cluster):
    host, _, _ = on_a_follower(cluster)
    cluster.fairway("volume", "create", "other", "--host", cluster.followers()[1].name)
    load(cluster, "other", rows="other")
    deploy(cluster)  # it may run on any host
    host.kill_daemon()
    wait_lost(cluster, cluster.serving("db/s")[0])
    late = cluster.fairway("volume", "rename", "other", "db/data", "--replace", "--timeout", "30s", ok=False)
    assert late.returncode == EXIT_TIMED_OUT and f"{host.name} does not answer" in late.stderr


def test_a_restore_from_a_backup_names_the_silent_host(cluster):
    add_target(cluster)
    host, task, _ = on_a_follower(cluster)
    cluster.fairway("volume", "backup", "db/data", "--to", "offsite")
    host.kill_daemon()
    wait_lost(cluster, task)
    cluster.fairway("scale", "db/s=0")
    refused = cluster.fairway("volume", "restore", "db/data", "--from", "offsite", "--replace", ok=False)
    assert "on a host that does not answer" in refused.stderr and "scale" not in refused.stderr


def test_the_restore_of_a_mounted_path_waits_for_its_task(one):
    add_target(one)
    one.load_image()
    deploy(one, scale=0)
    load(one, "db/data", **{"sub/rows": "mine"})
    one.fairway("volume", "backup", "db/data", "--to", "offsite")
    mount = {"type": "volume", "source": "data", "target": "/data", "volume": {"subpath": "sub"}}
    deploy(one, volumes=[mount], init=False, stop_grace_period="1m", scale=1)
    (task,) = one.serving("db/s")
    began_s = one.simulation.now_s
    one.fairway("volume", "restore", "db/data", "--from", "offsite", "--path", "sub", "--replace")
    assert one.simulation.now_s > began_s + 60 and one.store.get(Task, task.meta.id).status.finished_unix_ms
