"""What the tests of maintenance share: an app under load, and a run over all hosts that is watched."""

from __future__ import annotations

import contextlib
import itertools
import logging
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from tests.system.cluster import Cluster, steady_load

BALANCER = "10.99.0.199"
# Each task of db holds a file for as long as it writes: a second writer, or an unclean end, leaves a mark.
APP = """
name: kept
x-web: &web
  image: shop-api:1  # the listen queue of busybox's httpd overflows on a busy machine
services:
  web: {<<: *web, ports: ["8097:8000"], deploy: {replicas: 3}}
  single: {<<: *web, ports: ["8098:8000"]}
  db: &db
    image: static-web:1
    command:
      - sh
      - -c
      - >-
        mkdir /data/held || echo clash >>/data/starts; echo start >>/data/starts;
        trap 'rmdir /data/held; exit' TERM; httpd -f -p 8000 & wait
    volumes: ["data:/data"]
    deploy: {replicas: 3}
    x-fairway: {stateful: {order: unordered}, disruption_budget: {max_unavailable: 1}}
  unnamed: {<<: *db, volumes: [/data], deploy: {}, x-fairway: {}}
volumes: {data: {}}
"""
COUNTING = "echo ran >>/var/lib/fairway/$FAIRWAY_RUN.count"
# What scripts ask of the balancer. Requests that are under way have as long to finish as clients wait for them.
DEREGISTER = "touch /run/fairway/out; while test -e /run/fairway/out; do sleep 0.05; done; sleep 2"
REGISTER = "touch /run/fairway/in"


@contextlib.contextmanager
def outside_balancer(cluster: Cluster) -> Iterator[None]:
    """Spreads the client's new connections to BALANCER over the hosts that are registered: at first all."""
    lab, over = cluster.lab, threading.Event()
    addresses = {host: lab.address(host) for host in lab.hosts()}
    registered = dict.fromkeys(addresses, True)

    def apply() -> None:
        targets = [f"{at} : {addresses[host]}" for at, host in enumerate(filter(registered.get, addresses))]
        rule = f"ip daddr {BALANCER} dnat to numgen inc mod {len(targets)} map {{ {', '.join(targets)} }}"
        chain = "add table ip outside; add chain ip outside out { type nat hook output priority -100; }"
        lab.run_in("client", ["nft", f"{chain}; flush chain ip outside out; add rule ip outside out {rule}"])

    def serve() -> None:
        while not over.wait(0.05):
            for host, word in itertools.product(addresses, ("in", "out")):
                if (asked := lab.paths.host_run(host) / word).exists():
                    registered[host] = word == "in"
                    apply()
                    asked.unlink()

    apply()
    with ThreadPoolExecutor(1) as thread:
        serving = thread.submit(serve)
        try:
            yield
        finally:
            over.set()
            serving.result()
            lab.run_in("client", ["nft", "delete table ip outside"])


def times_run(cluster: Cluster, run: dict[str, Any], host: str) -> int:
    """How often COUNTING ran."""
    path = cluster.lab.paths.host_state(host) / f"fairway/{run['meta']['name']}.count"
    return len(path.read_text().splitlines()) if path.exists() else 0


def cordoned(cluster: Cluster, host: str = "host-1") -> list[str]:
    nodes = [view["node"] for view in cluster.json("node", "ls", host=host)]
    return [node["meta"]["name"] for node in nodes if node["availability"] != "active"]


def tidy(cluster: Cluster) -> None:
    cluster.make_whole()
    cluster.fairway("maintenance", "abort", ok=False)
    cluster.wait(lambda: cluster.fairway("rebalance", "--stop").returncode == 0, "nothing moves any more")


def patch_and_reboot_all(cluster: Cluster) -> None:
    """AssertionError where a request fails, data have two writers, or two hosts are away together."""
    hosts, script = cluster.lab.hosts(), cluster.folder / "patch.sh"
    script.write_bytes(f"\ufeff#!/bin/sh -e\r\n{COUNTING}\r\necho patched $FAIRWAY_HOST\r\n{DEREGISTER}".encode())
    words = (
        "maintenance",
        "run",
        "--script",
        str(script),
        "--reboot",
        "--check",
        f"test ! -e /run/old-boot && {REGISTER}",
    )
    cluster.deploy(APP)
    for host in hosts:
        cluster.lab.run_in(host, ["touch", "/run/old-boot"])
    for name in ("web", "single"):
        cluster.wait_served(f"kept/{name}", 8000)
    forecast = cluster.fairway(*words, "--dry-run").stdout
    assert "kept/db runs with 2 of 3 tasks until the host is back" in forecast
    assert "kept/unnamed is down until the host is back" in forecast
    with contextlib.ExitStack() as stack:
        stack.enter_context(outside_balancer(cluster))
        urls = [f"http://{BALANCER}:{port}/healthz" for port in (8097, 8098)]
        loads = [stack.enter_context(steady_load(cluster, url)) for url in urls]
        said = cluster.fairway(*words, "--deadline", "2m").stdout
        results = [finish() for finish in loads]
    logging.info("%s(answered, failed): %s", said, [(result["ok"], result["failed"]) for result in results])
    assert all(result["ok"] > 100 and not result["failed"] for result in results), [r["reasons"] for r in results]
    run, output = cluster.json("maintenance", "show"), [f"{host} | patched {host}" for host in hosts]
    assert [times_run(cluster, run, host) for host in hosts] == [1] * len(hosts)
    assert set(output) <= set(said.splitlines())
    assert cluster.fairway("maintenance", "logs").stdout.splitlines() == output
    spans = sorted((host["steps"][0]["started_unix_ms"], host["ended_unix_ms"]) for host in run["hosts"])
    assert all(one[1] <= other[0] for one, other in itertools.pairwise(spans))
    assert not cordoned(cluster)
    for task in ("db.1", "db.2", "db.3", "unnamed.1"):
        assert cluster.fairway("exec", f"kept/{task}", "--", "cat", "/data/starts").stdout == "start\nstart\n"
