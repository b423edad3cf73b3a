"""A `primary` probe with real connections: whose are reset, and a failover by Sentinel."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable
from typing import Any

import pytest

from tests.system.cluster import Cluster, run_in_task
from tests.system.terminal import Pipe

pytestmark = pytest.mark.lab

Deploy = Callable[[str], str]
ENDED_SECONDS_MAX = 60
ECHO = """
services:
  db:
    image: static-web:1
    init: true
    command:
      - sh
      - -c
      - >-
        mkdir /tmp/www; echo $$SLOT >/tmp/www/index.html; test $$SLOT = 1 && touch /tmp/www/primary;
        nc -ll -p 7778 -e cat & exec httpd -f -p 8000 -h /tmp/www
    environment: {SLOT: "{{.Task.Slot}}"}
    ports: ["8131:7778"]
    deploy: {replicas: 2, placement: {constraints: [node.hostname != host-3], max_replicas_per_node: 1}}
    x-fairway:
      stateful: {order: unordered}
      probes: {primary: {http: {port: 8000, path: /primary}, interval: 200ms}}
      http: {port: 8000, routes: [{hosts: primary.test}]}
  client:
    image: static-web:1
    init: true
    deploy: {placement: {constraints: [node.hostname == host-3]}}
"""
# Prints a line once it is connected, then waits without sending, and ends when the connection does.
IDLE = "exec 3<>/dev/tcp/{}/{}; echo hello >&3; read -r line <&3; echo $line; read -r line <&3"
CACHE = """
primary=$(redis-cli -h sentinel -p 26379 sentinel get-master-addr-by-name cache 2>/dev/null | head -1)
own=$SLOT.cache primary=${primary:-1.cache}
test $primary = $own || follow="--replicaof $primary 6379"
exec redis-server --protected-mode no --dir /tmp --repl-diskless-sync-delay 0 --replica-announce-ip $own $follow
"""
SENTINEL = """
until redis-cli -h 1.cache ping; do sleep 0.2; done
printf 'sentinel %s\\n' 'resolve-hostnames yes' 'announce-hostnames yes' 'monitor cache 1.cache 6379 2' \
    'down-after-milliseconds cache 4000' 'failover-timeout cache 6000' >/tmp/sentinel.conf
exec redis-server /tmp/sentinel.conf --sentinel --dir /tmp
"""


def test_clients_follow_the_role_and_members_stay_connected(cluster: Cluster, deployed: Deploy) -> None:
    app, lab = deployed(ECHO), cluster.lab
    first, client = next(each for each in cluster.tasks(f"{app}/db") if each["slot"] == 1), f"{app}/client"

    def answers() -> set[str]:
        route = ["curl", "-s", "-H", "Host: primary.test", f"http://{lab.address('host-3')}/"]
        by_name = run_in_task(cluster, client, "sh", "-c", "wget -qO- http://db:8000/ 2>&1; true")
        return {by_name.strip(), lab.run_in("client", route, check=False).stdout.strip()}

    assert answers() == {"1"}
    cluster.wait(lambda: run_in_task(cluster, client, "wget", "-qO-", "standby.db:8000").strip() == "2", "the standby")
    with contextlib.ExitStack() as stack:
        member = stack.enter_context(
            contextlib.closing(Pipe(cluster, "exec", "-i", f"{app}/db.2", "nc", "1.db", "7778"))
        )
        member.write("before\n")
        member.expect("before")
        direct = idle(stack, cluster, "host-3", first["address"], 7778)  # as the proxy connects
        run_in_task(cluster, f"{app}/db.1", "rm", "/tmp/www/primary")
        direct.wait(ENDED_SECONDS_MAX)
        assert any("refused" in each for each in answers())
        traced = cluster.fairway("net", "trace", client, f"{app}/db:8000", ok=False).stdout
        assert "db.1 is a standby" in " ".join(traced.split())
        member.write("after\n")
        member.expect("after")

    run_in_task(cluster, f"{app}/db.2", "touch", "/tmp/www/primary")
    cluster.wait(lambda: answers() == {"2"}, "name and route lead to the new primary")
    host = cluster.node_names()[next(each for each in cluster.tasks(f"{app}/db") if each["slot"] == 2)["node_id"]]
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.make_whole)
        vip = cluster.vip(f"{app}/db")
        ways = [("host-3", vip, 7778), ("client", lab.address("host-3"), 8131)]
        ways.append(("host-3", cluster.json("show", f"{app}/db")["ipv6_addresses"][vip], 7778))
        waiting = [idle(stack, cluster, *way) for way in ways]
        in_task = stack.enter_context(
            contextlib.closing(Pipe(cluster, "exec", "-i", client, "nc", "db", "7778", host="host-3"))
        )
        in_task.write("hello\n")
        in_task.expect("hello")
        lab.partition([host])  # so the primary's host cannot tell its clients
        promote = ("exec", f"{app}/db.1", "--", "touch", "/tmp/www/primary")
        cluster.wait(lambda: not cluster.fairway(*promote, host="host-3", ok=False).returncode, "another is promoted")
        for each in (*waiting, in_task.child):
            each.wait(ENDED_SECONDS_MAX)


def idle(stack: contextlib.ExitStack, cluster: Cluster, source: str, address: str, port: int) -> Any:
    """Returns a process that is connected, and ends when its connection does."""
    process = stack.enter_context(cluster.lab.popen(source, ["bash", "-c", IDLE.format(address, port)], stdout=-1))
    stack.callback(process.kill)
    assert process.stdout.readline() == b"hello\n"
    return process


@pytest.mark.release(seconds=90)
def test_clients_follow_sentinel_through_an_update_and_a_power_cut(cluster: Cluster, deployed: Deploy) -> None:
    def service(script: str, **own: Any) -> dict[str, Any]:
        return {
            "image": "redis:7",
            "entrypoint": ["sh", "-c", script.replace("$", "$$")],
            "environment": {"SLOT": "{{.Task.Slot}}"},
            "deploy": {"replicas": 3, "placement": {"max_replicas_per_node": 1}},
            "x-fairway": {"stateful": {"order": "unordered"}, **own},
        }

    hand_over = "redis-cli -h sentinel -p 26379 sentinel failover cache | grep OK"
    probes = {
        "ready": {"exec": "redis-cli info replication | grep -E 'role:master|link_status:up'", "interval": "2s"},
        "primary": {"exec": "redis-cli role | grep -x master", "hand_over": hand_over},
    }
    cluster.load_image("redis")
    app = deployed("services: " + json.dumps({"cache": service(CACHE, probes=probes), "sentinel": service(SENTINEL)}))

    def ask(*words: str, slot: int = 1, host: str = "host-1") -> str:
        return cluster.fairway("exec", f"{app}/sentinel.{slot}", "--", "redis-cli", *words, host=host).stdout.strip()

    def wait_known() -> None:
        def is_known(slot: int) -> bool:
            followers = ask("-p", "26379", "sentinel", "replicas", "cache", slot=slot).split()
            return followers.count("slave") == 4 and "OK 3" in ask(
                "-p", "26379", "sentinel", "ckquorum", "cache", slot=slot
            )

        cluster.wait(lambda: all(map(is_known, (1, 2, 3))), "all sentinels know both standbys and each other")

    def primary() -> dict[str, Any]:
        (found,) = (each for each in cluster.tasks(f"{app}/cache") if each["status"]["primary"])
        return found

    wait_known()
    assert ask("-h", "cache", "set", "kept", "1") == "OK"
    assert "READONLY" in ask("-h", "standby.cache", "set", "kept", "2")
    cluster.fairway("restart", f"{app}/cache", "--timeout", "2m")
    assert primary()["slot"] != 1 and ask("-h", "cache", "incr", "kept") == "2"

    wait_known()
    old, names = primary(), cluster.node_names()
    beside = next(each for each in cluster.tasks(f"{app}/sentinel") if each["node_id"] != old["node_id"])
    there = {"slot": beside["slot"], "host": names[beside["node_id"]]}
    try:
        cluster.lab.kill(names[old["node_id"]])
        write = ("-h", "cache", "set", "after", "1")
        cluster.wait(lambda: ask(*write, **there) == "OK", "the name leads to the new primary")
        assert ask("-h", "cache", "get", "kept", **there) == "2"
    finally:
        cluster.make_whole()
