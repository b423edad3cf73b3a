"""A lab with an application on it, driven by the real command line, for tests of the whole."""

from __future__ import annotations

import collections
import contextlib
import ipaddress
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
import unittest.mock
import urllib.parse
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import IO, Any

import cli.main
from connection import contexts
from lab import images
from lab.cluster import Lab
from lab.formation import FormedCluster
from lab.layout import CLUSTER_POOLS, LabError
from tests.system import steadiness
from tests.time_limit import alarm

ROOT = Path(__file__).parents[2]
COMMAND_SECONDS_MAX = 120.0
WAIT_SECONDS_MAX = 60.0
POLL_SECONDS_MIN, POLL_SECONDS_MAX = 0.05, 0.3
LOAD_SECONDS_MAX = 3600
LOAD_SECONDS_MIN = 1.5  # of requests at the rate of the load, however long they take to send
# Commands that leave threads behind, which a process of their own ends.
WITH_THREADS = frozenset(["attach", "cp", "debug", "port-forward", "run"])
WITHOUT_TIME_LIMIT = frozenset(["exec", "logs", "stats"])  # of their own
APP = """
name: site
services:
  web:
    image: static-web:1
    ports: ["8080:8000"]
    stop_grace_period: 2s
    deploy:
      replicas: {replicas}
"""


class Failed(AssertionError):
    """A command of the test failed; the message has all it printed."""


class Cluster:
    """A lab's cluster as an operator on one of its hosts sees it."""

    def __init__(self, lab: Lab, folder: Path) -> None:
        self.lab = lab
        self.folder = folder
        self._leaving: set[str] = set()
        self._story: collections.deque[tuple[float, str]] = collections.deque(maxlen=50)  # what was done, and when

    @property
    def formed(self) -> FormedCluster | None:
        """The first operator's key; None where the lab was up before."""
        return self.lab.formed

    def fairway(
        self, *arguments: str, host: str = "host-1", ok: bool = True, text_in: str = "", cwd: Path | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Runs the command line against a host's own daemon; Failed where its exit status is not 0."""
        self._story.append((time.time(), " ".join(arguments)[:100]))
        environment = {
            "FAIRWAY_SOCKET": str(self.lab.socket(host)),
            "FAIRWAY_CONFIG": str(self.folder / "config"),
            "NO_COLOR": "1",
        }
        if cwd or arguments[0] in WITH_THREADS or threading.current_thread() is not threading.main_thread():
            done = subprocess.run(
                [sys.executable, "-m", "cli.main", *arguments],
                env=os.environ | environment,
                cwd=cwd,
                input=text_in,
                capture_output=True,
                text=True,
                timeout=COMMAND_SECONDS_MAX,
                check=False,
            )
        else:
            done = _in_this_process(arguments, environment, text_in)
        if ok and done.returncode != 0:
            said = done.stdout + done.stderr
            if "fairwayd's log on this host says why" in said:
                said += self.lab.run_in(host, ["tail", "-n", "60", "/var/log/fairway/fairwayd.log"], check=False).stdout
            raise Failed(f"fairway {' '.join(arguments)}: exit {done.returncode}\n{said}")
        return done

    def from_client(
        self, certificate: bytes, key: bytes, authority: bytes, *arguments: str
    ) -> subprocess.CompletedProcess[str]:
        """Runs the command line in the client's namespace, over TCP to host-1's API port with these PEM texts."""
        folder = Path(tempfile.mkdtemp(dir=self.folder))
        pem = {"certificate": certificate, "key": key, "ca": authority}
        address = f"{self.lab.address('host-1')}:7443"
        contexts.add(contexts.read(folder), "there", [address], pem)
        environment = {name: value for name, value in os.environ.items() if name != "FAIRWAY_SOCKET"}
        environment |= {"FAIRWAY_CONFIG": str(folder), "NO_COLOR": "1"}
        command = [sys.executable, "-m", "cli.main", *arguments]
        return self.lab.run_in("client", command, check=False, env=environment, cwd=ROOT)

    def json(self, *arguments: str, host: str = "host-1", codes: tuple[int, ...] = (0,)) -> Any:
        """What a command prints with -o json; Failed where its exit status is none of `codes`."""
        done = self.fairway(*arguments, "-o", "json", host=host, ok=False)
        if done.returncode not in codes:
            raise Failed(f"fairway {' '.join(arguments)}: exit {done.returncode}\n{done.stdout}{done.stderr}")
        return json.loads(done.stdout)

    def load_image(self, name: str, host: str = "host-1") -> None:
        """Builds an image of lab/images.py and gives it to the cluster; returns when every host has it."""
        self.fairway("image", "load", str(images.build(name)), host=host)
        self.wait(
            lambda: all(len(image["node_ids"]) == len(self.lab.hosts()) for image in self.json("image", "ls")),
            f"every host has image {name}",
        )

    def deploy(self, text: str, host: str = "host-1", ok: bool = True) -> subprocess.CompletedProcess[str]:
        """Deploys a Compose file with this text and waits until it is done."""
        path = self.folder / "compose.yaml"
        path.write_text(text)
        return self.fairway("deploy", str(path), "--timeout", "60s", "--settle", "0s", host=host, ok=ok)

    def remove(self, app: str) -> None:
        """Removes an app, if it is there, and waits until it is gone. Its volumes go to the trash."""
        self.let_go(app)
        self.settle()

    def let_go(self, app: str) -> None:
        """Removes an app and its volumes without waiting for their end; fine where it is not there."""

        def going() -> bool:
            try:
                self.json("rm", app, "--volumes")
            except Failed:  # it is not there, or nobody leads just now
                return app not in {_meta(row)["name"] for row in self.json("ls")}
            self._leaving.add(app)
            return True

        self.wait(going, f"{app} is on its way out")

    def settle(self) -> None:
        """Waits until nothing is left of what was removed."""
        if self._leaving:
            self.wait(lambda: not self._leaving & {_meta(row)["name"] for row in self.json("ls")}, "apps are gone")
            self._leaving.clear()

    def empty_trash(self) -> None:
        """Deletes the entries of all tenants. Their hosts free the space a moment later."""

        def is_empty() -> bool:
            entries = self.json("trash", "ls", "--all-tenants")
            for each in entries:
                self.fairway("trash", "rm", each["id"], "--tenant", each["tenant"])
            return not entries

        self.wait(is_empty, "the trash is empty")

    def listing(self) -> dict[str, list[str]]:
        """Everything that an operator can list, by id: what a refused request must leave as it was."""
        self.settle()
        found: dict[str, list[str]] = {}
        for what in ("ls", "ps -a", "node ls", "image ls", "token ls"):
            rows = self.json(*what.split())
            found[what] = sorted(f"{_meta(row)['id']} {_meta(row)['name']} {row.get('node_ids', '')}" for row in rows)
        found["status"] = [str(self.json("status")[count]) for count in ("app_count", "service_count")]
        return found

    @contextlib.contextmanager
    def unchanged(self) -> Iterator[None]:
        """AssertionError where what is done inside leaves a trace in the listings."""
        before = self.listing()
        yield
        assert self.listing() == before

    def refused(self, *arguments: str, host: str = "host-1") -> str:
        """What a command that must fail says. It must not be a stack trace."""
        done = self.fairway(*arguments, host=host, ok=False)
        assert done.returncode != 0, f"fairway {' '.join(arguments)} was to fail, and printed {done.stdout}"
        assert "Traceback" not in done.stderr
        return done.stderr

    def serving(self, service: str, host: str = "host-1") -> set[str]:
        """Addresses that balancers send traffic of a service to."""
        return {one["address"] for one in self.json("show", service, host=host)["endpoints"] if one["ready"]}

    def wait_served(self, service: str, port: int) -> None:
        """Waits until the balancers of every host take connections to a service's VIP: a deploy ends when its tasks are
        ready, and hosts hear of that one after the other."""
        self.wait_reached(self.vip(service), port, self.lab.hosts())

    def wait_balanced(self, service: str, host: str = "host-1") -> None:
        """Waits until every host that is on sends a service's traffic to exactly its ready tasks."""
        backend = re.compile(rf"(?<![\d.]){re.escape(self.vip(service, host))} \. \w+ : ([\d.]+)")

        def backends(of: str) -> set[str]:
            return set(
                backend.findall(self.lab.run_in(of, ["nft", "list", "map", "inet", "fairway_fw", "backends"]).stdout)
            )

        def balanced() -> bool:
            ready = self.serving(service, host)
            return all(backends(each) == ready for each in filter(self.lab.is_on, self.lab.hosts()))

        self.wait(balanced, f"every host balances over the ready tasks of {service}")

    def wait_reached(self, address: str, port: int, sources: Sequence[str]) -> None:
        """Waits until each of these hosts or clients gets a connection."""
        connect = ["timeout", "1", "bash", "-c", f"exec 3<>/dev/tcp/{address}/{port}"]
        self.wait(
            lambda: all(self.lab.run_in(source, connect, check=False).returncode == 0 for source in sources),
            f"{address}:{port} is reached from {', '.join(sources)}",
        )

    def ended_task(self, service: str) -> dict[str, Any]:
        """The task of a service that ended last; waited for."""
        found: list[dict[str, Any]] = []

        def look() -> bool:
            ended = [task for task in self.json("ps", service, "-a") if task["status"]["finished_unix_ms"]]
            found[:] = sorted(ended, key=lambda task: task["status"]["finished_unix_ms"])
            return bool(found)

        self.wait(look, f"a task of {service} has ended")
        return found[-1]

    def pending_reasons(self, service: str) -> str:
        """Why tasks of a service have no host, or what they last failed of, as `show` says it."""
        return "; ".join(self.json("show", service)["pending_reasons"])

    def tasks(self, service: str = "", host: str = "host-1") -> list[dict[str, Any]]:
        """Tasks that are wanted, with their state."""
        return list(self.json("ps", *([service] if service else []), host=host))

    def node_names(self, host: str = "host-1") -> dict[str, str]:
        """Node id -> name."""
        return {view["node"]["meta"]["id"]: view["node"]["meta"]["name"] for view in self.json("node", "ls", host=host)}

    def vip(self, service: str, host: str = "host-1") -> str:
        views = self.json("show", service, host=host)
        view = views[0] if isinstance(views, list) else views
        return str(view["service"]["vip"])

    def leader(self, host: str = "host-1") -> str:
        """Name of the host that leads."""
        return self.node_names(host)[self.json("status", host=host)["leader_id"]]

    def has_quorum(self, host: str) -> bool:
        """Whether a host itself says that it hears the cluster's majority."""
        return bool(self.local_status(host)["quorum"])

    def local_status(self, host: str) -> dict[str, Any]:
        """What a host's daemon says of itself, also where it knows of no cluster or has no say in it."""
        done = self.fairway("status", "-o", "json", host=host, ok=False)
        if not done.stdout:
            raise Failed(f"{host} does not say how it is: {done.stderr.strip()}")
        found: dict[str, Any] = json.loads(done.stdout)["host"]
        return found

    def restart(self, host: str, number: signal.Signals = signal.SIGKILL) -> None:
        """Another fairwayd runs on the host when this returns, and the cluster is steady again."""
        self._story.append((time.time(), f"restart of fairwayd on {host}"))
        self.wait(lambda: "fairwayd" in self.lab.process_ids(host), f"fairwayd runs on {host}")
        before = self.lab.restart_daemon(host, number=number)
        self.wait(lambda: self.lab.process_ids(host).get("fairwayd", before) != before, f"{host} is back")
        self.wait_steady()

    def story(self, since_unix_seconds: float) -> list[str]:
        """What was done in the cluster, each with the seconds since then."""
        return [f"{at - since_unix_seconds:.1f}: {what}" for at, what in self._story if at > since_unix_seconds - 5]

    def make_whole(self) -> None:
        """Every host is on, reached and ready again, whatever a test did to them."""
        for host in self.lab.hosts():
            if not self.lab.is_on(host):
                self.lab.start(host)
        self.lab.heal()
        self.wait_steady()

    def wait_steady(self) -> None:
        """Waits until any command may be given once, through any host."""
        self.wait(lambda: steadiness.is_steady(self.lab), "the cluster is steady")

    def wait(self, condition: Callable[[], bool], what: str, seconds_max: float = WAIT_SECONDS_MAX) -> None:
        """Waits until `condition` holds; Failed, naming `what`, if it never does."""
        began = time.monotonic()
        last = ""
        while time.monotonic() - began < seconds_max:
            try:
                if condition():
                    return
                last = ""
            except (Failed, LabError, json.JSONDecodeError, LookupError, StopIteration) as error:
                last = str(error) or repr(error)
            # Looking takes the processors from the hosts that are waited for.
            time.sleep(min(POLL_SECONDS_MIN + (time.monotonic() - began) / 8, POLL_SECONDS_MAX))
        raise Failed(f"waited {seconds_max:.0f} s in vain: {what} {last}")

    def ready(self, service: str, count: int, host: str) -> bool:
        """Whether a service has exactly so many ready tasks, all on hosts that are on."""
        names = self.node_names(host)
        ready = [
            task
            for task in self.tasks(service, host)
            if task["status"]["ready"] and task["desired"] == "running" and self.lab.is_on(names[task["node_id"]])
        ]
        return len(ready) == count


def _in_this_process(
    arguments: Sequence[str], environment: dict[str, str], text_in: str
) -> subprocess.CompletedProcess[str]:
    """As a process of its own would, in a twentieth of the time; tests/cli has the real ones."""
    with (
        unittest.mock.patch.dict(os.environ, environment),
        _replaced("stdin", 0, text_in),
        _replaced("stdout", 1) as output,
        _replaced("stderr", 2) as errors,
        _time_limit(arguments),
    ):
        try:
            code = cli.main.main(arguments)
        except SystemExit as end:  # of the parser of arguments
            code = end.code if isinstance(end.code, int) else 1
        output.seek(0)
        errors.seek(0)
        return subprocess.CompletedProcess(arguments, code, output.read(), errors.read())


@contextlib.contextmanager
def _replaced(name: str, descriptor: int, text: str = "") -> Iterator[IO[str]]:
    """A standard stream and its descriptor are a file in memory that holds `text`."""
    before, memory = os.dup(descriptor), os.memfd_create(name)
    os.pwrite(memory, text.encode(), 0)
    os.dup2(memory, descriptor)
    os.close(memory)
    try:
        with open(descriptor, "r+", closefd=False) as file, unittest.mock.patch.object(sys, name, file):
            yield file
    finally:
        os.dup2(before, descriptor)
        os.close(before)


def _time_limit(arguments: Sequence[str]) -> contextlib.AbstractContextManager[None]:
    def expired(_frame: object) -> None:
        raise subprocess.TimeoutExpired(arguments, COMMAND_SECONDS_MAX)

    return alarm(COMMAND_SECONDS_MAX, expired) if arguments[0] in WITHOUT_TIME_LIMIT else contextlib.nullcontext()


def run_in_task(cluster: Cluster, target: str, *command: str) -> str:
    """What a command prints in a task, or in the first running task of a service."""
    return cluster.fairway("exec", target, "--", *command).stdout


def _meta(row: dict[str, Any]) -> dict[str, Any]:
    """Of an object, or of a view of a node or app."""
    found: dict[str, Any] = (row.get("node") or (row if "meta" in row else row["app"]))["meta"]
    return found


@contextlib.contextmanager
def steady_load(
    cluster: Cluster, url: str, client: str = "client", rate: int = 100
) -> Iterator[Callable[[], dict[str, Any]]]:
    """A load from a client's namespace that runs inside the block; the yielded function ends it and returns its
    result. It begins when every host on its way knows the service."""
    target = urllib.parse.urlsplit(url)
    address = ipaddress.ip_address(target.hostname or "")
    by_any_host = any(address in ipaddress.ip_network(pool) for pool in CLUSTER_POOLS)
    sources = list(filter(cluster.lab.is_on, cluster.lab.hosts())) if by_any_host else [client]
    cluster.wait_reached(str(address), target.port or 80, sources)
    command = [sys.executable, "-m", "lab.load", url, "--rate", str(rate), "--json"]
    command += ["--seconds", str(LOAD_SECONDS_MAX)]
    with tempfile.TemporaryFile("w+") as output:
        process = cluster.lab.popen(
            client, command, stdout=output, cwd=ROOT, env=dict(os.environ, PYTHONPATH=str(ROOT))
        )
        try:
            _wait_until_it_sends(process)
            enough = _connections_made(process) + LOAD_SECONDS_MIN * rate

            def finish() -> dict[str, Any]:
                assert process.poll() is None, "the load ended before the test did"
                cluster.wait(lambda: _connections_made(process) >= enough, "the load has sent enough requests")
                process.terminate()
                process.wait(timeout=WAIT_SECONDS_MAX)
                output.seek(0)
                result: dict[str, Any] = json.loads(output.read())
                if result["failed"]:
                    began = result["started_unix_seconds"]
                    result["reasons"]["failed after seconds"] = [
                        round(each["unix_seconds"] - began, 1) for each in result["failures"][::10]
                    ]
                    result["reasons"]["meanwhile"] = cluster.story(began)
                return result

            yield finish
        finally:
            if process.poll() is None:
                process.kill()
            process.wait()


def assert_serves(cluster: Cluster, url: str, client: str = "client", rate: int = 100) -> None:
    """No request of a short load fails."""
    with steady_load(cluster, url, client, rate) as finish:
        result = finish()
    assert result["ok"] and not result["failed"], result["reasons"]


def _connections_made(load: subprocess.Popen[Any]) -> int:
    """TCP connections that were opened in its network namespace."""
    lines = Path(f"/proc/{load.pid}/net/snmp").read_text().splitlines()
    names, numbers = (line.split() for line in lines if line.startswith("Tcp:"))
    return int(numbers[names.index("ActiveOpens")])


def _wait_until_it_sends(load: subprocess.Popen[Any]) -> None:
    """From then on it takes SIGTERM, as proc(5) says: SigCgt."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while load.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(FileNotFoundError):
            status = Path(f"/proc/{load.pid}/status").read_text()
            if int(status.partition("SigCgt:")[2].split()[0], 16) & 1 << (signal.SIGTERM - 1):
                return
        time.sleep(0.01)
    raise Failed("the load did not begin")
