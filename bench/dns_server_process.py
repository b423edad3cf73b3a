"""Runs Fairway's name server with the benchmark's names, in the current network namespace.

It prints "ready" once it has the names. With `--busy`, another thread runs a CPU-bound loop. With `--heartbeats`, a
timer thread reports how late it wakes up.
"""

from __future__ import annotations

import sys
import threading
import time

import trio

from bench.dns_names import APP, BACKENDS, DOMAIN, IPV6_PREFIX, NETWORK, SERVICES, backend, service, vip
from net.addresses import GATEWAY_ADDRESS, tunnel_mac
from net.desired_changes import DesiredIndex
from net.dns.answers import Answers
from net.dns.forwarder import Upstream
from net.dns.server import NameServer
from net.model import Counters, DesiredNetwork, Endpoint, Frontend, Host, NetworkConfig, NetworkInfo, Port


def desired() -> DesiredNetwork:
    """Returns the desired network that the daemon would have for the benchmark's names."""
    config = NetworkConfig("10.112.0.0/13", "10.120.0.0/16", dns_domain=DOMAIN, ipv6_prefix=IPV6_PREFIX)
    host = Host("node1", "host-1", "198.51.100.1", "10.112.0.0/16", "10.112.0.1", tunnel_mac("node1"), 1)
    frontends = tuple(
        Frontend(f"id-{number}", service(number), APP, "default", vip(number), (Port("tcp", 80),), (NETWORK,))
        for number in range(SERVICES)
    )
    endpoints = tuple(
        Endpoint(
            f"task-{number}-{slot}",
            f"{service(number)}.{slot}",
            f"id-{number}",
            "node1",
            backend(number, slot),
            True,
            (NETWORK,),
        )
        for number in range(SERVICES)
        for slot in range(1, BACKENDS + 1)
    )
    networks = (NetworkInfo(NETWORK, 1, "default", APP, "default"),)
    return DesiredNetwork(config, host, (host,), frontends, endpoints, networks)


SWITCH_SECONDS = 0.0005  # Python's thread switch interval, the same as in fairwayd


async def main() -> None:
    answers = Answers()
    counters = Counters()
    answers.advance(DesiredIndex(), desired())
    upstream = Upstream(counters, servers=[])
    async with trio.open_nursery() as nursery:
        await nursery.start(upstream.run)
        nursery.start_soon(NameServer(answers, upstream, counters).serve, GATEWAY_ADDRESS)
        print("ready", flush=True)


def compute() -> None:
    while True:
        sum(number * number for number in range(1000))


def watch_heartbeats() -> None:
    """Prints, once a second, the worst delay of a thread that wakes every 20 ms."""
    worst_delay = 0.0
    report_at = time.monotonic() + 1.0
    while True:
        wake_at = time.monotonic() + 0.02
        time.sleep(0.02)
        worst_delay = max(worst_delay, time.monotonic() - wake_at)
        if time.monotonic() > report_at:
            print(f"late {worst_delay * 1000:.1f}", flush=True)
            worst_delay = 0.0
            report_at = time.monotonic() + 1.0


if __name__ == "__main__":
    sys.setswitchinterval(SWITCH_SECONDS)
    if "--busy" in sys.argv:
        threading.Thread(target=compute, daemon=True).start()
    if "--heartbeats" in sys.argv:
        threading.Thread(target=watch_heartbeats, daemon=True).start()
    trio.run(main)
