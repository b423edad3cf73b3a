"""Faults of a lab's hosts. Each lasts for a `with` block."""

from __future__ import annotations

import contextlib
import itertools
import os
import signal
import subprocess
from collections.abc import Iterator, Sequence

from daemon.node.config.sections import Config
from lab import cgroups
from tests.system.cluster import Cluster

_TABLE = "inet fault"


@contextlib.contextmanager
def power_cut(site: Cluster, host: str) -> Iterator[None]:
    site.lab.kill(host)
    yield
    site.lab.start(host)


@contextlib.contextmanager
def partition(site: Cluster, host: str) -> Iterator[None]:
    site.lab.partition([host])
    yield
    site.lab.heal()


@contextlib.contextmanager
def stopped_daemon(site: Cluster, host: str, programs: Sequence[str] = ("fairwayd",)) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for pid in [site.lab.process_ids(host)[each] for each in programs]:
            os.kill(pid, signal.SIGSTOP)
            stack.callback(os.kill, pid, signal.SIGCONT)
        yield


def stopped_with_containerd(site: Cluster, host: str) -> contextlib.AbstractContextManager[None]:
    return stopped_daemon(site, host, ("fairwayd", "containerd"))


def restart(site: Cluster, host: str, number: signal.Signals) -> None:
    """Returns when the next daemon's process exists."""
    before = site.lab.restart_daemon(host, number=number)
    site.wait(lambda: site.lab.process_ids(host)["fairwayd"] != before, f"{host} starts another daemon")


def slow_restart(site: Cluster, host: str) -> contextlib.AbstractContextManager[None]:
    """A planned one, whose new daemon hangs."""
    restart(site, host, signal.SIGTERM)
    return stopped_daemon(site, host)


@contextlib.contextmanager
def _dropping(site: Cluster, hosts: Sequence[str], *matches: str) -> Iterator[None]:
    rules = "".join(f"{each} drop;" for each in matches)
    table = f"table {_TABLE} {{ chain input {{ type filter hook input priority -10; {rules} }}; }}"
    with contextlib.ExitStack() as stack:
        for host in hosts:
            site.lab.run_in(host, ["nft", f"add {table}"])
            stack.callback(_allow, site, host)
        yield


def _allow(site: Cluster, host: str) -> None:
    if site.lab.is_on(host):
        site.lab.run_in(host, ["nft", f"delete table {_TABLE}"], check=False)


def no_leader(site: Cluster, _host: str = "") -> contextlib.AbstractContextManager[None]:
    """Hosts reach each other, but consensus does not work."""
    port = Config().raft.port
    return _dropping(site, site.lab.hosts(), f"tcp dport {port}", f"tcp sport {port}")


def cut_from_leader(site: Cluster, host: str) -> contextlib.AbstractContextManager[None]:
    """One link. If the host leads, it loses another one."""
    leader = site.leader()
    other = leader if leader != host else next(each for each in site.lab.hosts() if each != host)
    return _dropping(site, [host], f"ip saddr {site.lab.address(other)}")


@contextlib.contextmanager
def busy_hosts(site: Cluster, count: int) -> Iterator[None]:
    """Busy loops, spread over the hosts. Each gets as much CPU time as a thread of the daemon beside it."""
    loop = ["setpriv", "--pdeathsig", "KILL", "sh", "-c", "while :; do :; done"]
    with contextlib.ExitStack() as stack:
        for host in itertools.islice(itertools.cycle(site.lab.hosts()), count):
            process = stack.enter_context(subprocess.Popen(loop))
            stack.callback(process.kill)
            cgroups.join(cgroups.cgroup_parent(site.lab.name, host), process.pid)
        yield
