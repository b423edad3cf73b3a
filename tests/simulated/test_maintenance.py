"""Maintenance runs: order, reboots, pauses and schedules."""

from __future__ import annotations

import itertools

from connection.failure import EXIT_PAUSED
from proto import objects_pb2 as objects
from proto.maintenance_pb2 import MaintenanceSchedule
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.kernel.traffic import Load

# Each task of db holds a file for as long as it writes: a second writer, or an unclean end, leaves a mark.
APP = """
name: kept
x-web: &web {image: "static-web:1", init: true}
services:
  web: {<<: *web, ports: ["8097:8000"], deploy: {replicas: 3}}
  single: {<<: *web, ports: ["8098:8000"]}
  db: &db
    image: static-web:1
    command:
      - sh
      - -c
      - >-
        test -e /data/held && echo clash >>/data/starts; touch /data/held; echo start >>/data/starts;
        trap 'rm /data/held; exit' TERM; httpd -f -p 8000 & wait
    volumes: ["data:/data"]
    deploy: {replicas: 3}
    x-fairway: {stateful: {order: unordered}, disruption_budget: {max_unavailable: 1}}
  unnamed: {<<: *db, volumes: [/data], deploy: {}, x-fairway: {}}
volumes: {data: {}}
"""


def cordoned(cluster: Cluster) -> list[str]:
    nodes = cluster.store.table(objects.Node)
    return [node.meta.name for node in nodes if node.availability != objects.AVAILABILITY_ACTIVE]


def test_all_hosts_are_patched_and_rebooted_without_a_failed_request(cluster: Cluster) -> None:
    cluster.load_image()
    cluster.deploy(APP)
    loads = [Load(cluster, "kept/web"), Load(cluster, "kept/single")]

    def balancer(verb: str, name: str) -> int:
        for load in loads:
            getattr(load, verb)(cluster[name])
        return int(verb == "register" and cluster[name].boots != 2)

    for host in cluster.hosts:
        host.kernel.shell.commands["balancer"] = balancer
        host.kernel.shell.boot_s = 5.0
    patch = "#!/bin/sh -e\necho patched $FAIRWAY_HOST\nbalancer deregister $FAIRWAY_HOST\nsleep 2"
    (script := cluster.folder / "patch.sh").write_bytes(("\ufeff" + patch.replace("\n", "\r\n")).encode())
    check = "balancer register $FAIRWAY_HOST"
    command = ("maintenance", "run", "--script", str(script), "--reboot", "--check", check)
    forecast = cluster.fairway(*command, "--dry-run").stdout
    assert "kept/db runs with 2 of 3 tasks until the host is back" in forecast
    assert "kept/unnamed is down until the host is back" in forecast

    said = cluster.fairway(*command, "--deadline", "2m").stdout

    assert [load.failures for load in loads] == [[], []]
    assert [(host.kernel.shell.history, host.boots) for host in cluster.hosts] == [([patch, "reboot", check], 2)] * 3
    output = [f"{host.name} | patched {host.name}" for host in cluster.hosts]
    assert set(output) <= set(said.splitlines())
    assert cluster.fairway("maintenance", "logs").stdout.splitlines() == output
    turns = cluster.json("maintenance", "show")["hosts"]
    spans = sorted((turn["steps"][0]["started_unix_ms"], turn["ended_unix_ms"]) for turn in turns)
    assert all(one[1] <= other[0] for one, other in itertools.pairwise(spans))
    assert not cordoned(cluster)
    stateful = cluster.serving("kept/db") + cluster.serving("kept/unnamed")
    assert [cluster.container(task).read("/data/starts") for task in stateful] == [b"start\nstart\n"] * 4


def test_an_action_outlives_the_daemon_and_a_failed_check_pauses_the_run(cluster: Cluster) -> None:
    host = cluster["host-2"]
    shell = host.kernel.shell
    run = cluster.json(
        "maintenance", "run", "--hosts", host.name, "--command", "sleep 5", "--check", "well", "--detach"
    )
    cluster.wait(lambda: shell.running, "the action runs")
    assert f"maintenance {run['meta']['name']}" in cluster.fairway("node", "activate", host.name, ok=False).stderr
    host.kill_daemon()
    host.start_daemon()
    said = cluster.fairway("maintenance", "show", "--follow", ok=False)
    assert said.returncode == EXIT_PAUSED and "host-2: check: it exited with status 127" in said.stdout
    assert "host-2 | /bin/sh: 1: well: not found" in said.stdout and not cordoned(cluster)
    shell.commands["well"] = lambda: 0
    assert cluster.json("maintenance", "resume")["state"] == "done"
    assert shell.history == ["sleep 5", "well", "well"]


def test_an_action_that_a_power_cut_interrupts_is_not_repeated(cluster: Cluster) -> None:
    host = cluster["host-2"]
    cluster.fairway("maintenance", "run", "--hosts", host.name, "--command", "sleep 600", "--detach")
    cluster.wait(lambda: host.kernel.shell.running, "the action runs")
    host.cut_power()
    host.power_on()
    said = cluster.fairway("maintenance", "show", "--follow", ok=False)
    assert said.returncode == EXIT_PAUSED
    assert "host-2: action: the host restarted while it ran, so its result is unknown" in said.stdout
    assert host.kernel.shell.history == ["sleep 600"]


def test_a_schedule_is_replaced_and_its_script_is_never_stored_in_the_clear(cluster: Cluster) -> None:
    (script := cluster.folder / "secret.sh").write_text("echo hunter2-of-the-script\n")
    for window in ("last Sunday 02:00-05:00", "second Tuesday 02:00-05:00"):
        options = ("--window", window, "--script", str(script), "--only-if", "reboot-needed")
        cluster.fairway("maintenance", "schedule", "set", "monthly", *options)
    (schedule,) = cluster.json("maintenance", "schedule", "ls")
    assert (schedule["windows"], schedule["sealed_script"]) == ([window], "")
    (stored,) = cluster.store.table(MaintenanceSchedule)
    assert stored.sealed_script and b"hunter2" not in stored.SerializeToString()
    cluster.fairway("maintenance", "schedule", "rm", "monthly")
    assert cluster.json("maintenance", "schedule", "ls") == []
