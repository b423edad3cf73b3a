"""Runs the steps of the demo in order, on a lab (a test cluster on one machine)."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from lab import images
from lab.cluster import Lab
from lab.demo.observer import ClusterState, Observer
from lab.demo.screen import Screen
from lab.host import program_folder
from lab.layout import LabError

NAME = "demo"
APP = "shop"
HOST_COUNT = 3
RATE_PER_SECOND = 50
REPLACED_SECONDS_MAX = 30.0
READY_SECONDS_MAX = 60.0
COMMAND_SECONDS_MAX = 120.0
UNDISTURBED_LOAD_SECONDS = 2.0
LOAD_SECONDS_MAX = 120.0
_HERE = Path(__file__).parent
_IMAGES = ("shop-web", "shop-api", "redis")


class Demo:
    """Creates `lab` and runs the demo on it, collecting failed expectations in `failures`."""

    def __init__(self, screen: Screen, name: str = NAME) -> None:
        self._name = name
        self.lab: Lab | None = None
        self.failures: list[str] = []
        self._screen = screen
        self._archives: list[Path] = []

    def run(self) -> None:
        """Runs all steps. Raises LabError if one cannot continue."""
        self._screen.section("Images", "Built from this machine's Debian packages; nothing is pulled.")
        self._build_images()
        self._screen.section("Three hosts become one cluster", "Each host is a set of namespaces with its own daemons.")
        start_time = time.monotonic()
        self.lab = lab = Lab.make(
            self._name, HOST_COUNT, progress=lambda text: self._screen.done(text, time.monotonic() - start_time)
        )
        self._screen.section("Deploy a Compose file", f"{_HERE / 'compose.yaml'}: web asks api, api counts in redis.")
        self._deploy(lab)
        observer = Observer(lab.socket("host-1"), APP)
        try:
            state, _ = observer.wait(ClusterState.complete, "every task is ready", READY_SECONDS_MAX)
            self._show_tasks(state)
            vips = observer.vips()
            self._screen.section(
                "Every service answers, on every host", "By its virtual address and its published port."
            )
            self._check_reachability(lab, vips)
        finally:
            observer.close()
        redis_host = state.of_service("redis")[0].host
        other_hosts = [host for host in lab.hosts() if host != redis_host]
        lab.client("visitor", via=[redis_host])
        observer = Observer(lab.socket(redis_host), APP)
        try:
            self._cut_power(lab, observer, other_hosts[0], vips["web"])
            self._drain(lab, observer, other_hosts[1], vips["web"], redis_host)
        finally:
            observer.close()

    # ---- demo steps -------------------------------------------------------------------------

    def _build_images(self) -> None:
        for name in _IMAGES:
            start_time = time.monotonic()
            path = images.build(name)
            self._archives.append(path)
            size = path.stat().st_size / 1e6
            self._screen.done(f"{images.RECIPES[name].settings.name} ({size:.0f} MB)", time.monotonic() - start_time)

    def _deploy(self, lab: Lab) -> None:
        for archive in self._archives:
            self._fairway(lab, "host-1", ["image", "load", str(archive)])
        self._fairway(lab, "host-1", ["deploy", str(_HERE / "compose.yaml")])

    def _show_tasks(self, state: ClusterState) -> None:
        rows = [("TASK", "HOST", "ADDRESS")]
        rows += sorted((task.name, task.host, task.address) for task in state.tasks if task.ready)
        self._screen.table(rows)

    def _check_reachability(self, lab: Lab, vips: dict[str, str]) -> None:
        rows = [["FROM", "web by VIP", "api by VIP", "redis by VIP", "web by port 8080 of each host"]]
        visits: list[int] = []
        for host in lab.hosts():
            urls = [
                f"http://{vips['web']}:8000/",
                f"http://{vips['api']}:8000/",
                f"redis://{vips['redis']}:6379",
            ]
            urls += [f"http://{lab.address(other)}:8080/" for other in lab.hosts()]
            command = [sys.executable, "-I", str(_HERE / "reach.py"), *urls]
            results: list[dict[str, Any]] = json.loads(lab.run_in(host, command).stdout)
            cells = [f"{'ok' if result['ok'] else 'FAILED'} {result['ms']:.0f} ms" for result in results]
            rows.append([host, *cells[:3], ", ".join(cells[3:])])
            for url, probe in zip(urls, results, strict=True):
                if not probe["ok"]:
                    self._record_failure(f"{url} did not answer on {host}: {probe['text']}")
                elif url.startswith("http"):
                    visits.append(json.loads(probe["text"])["visits"])
        self._screen.table(rows)
        if visits == sorted(set(visits)):
            self._screen.done(f"one Redis counted them all: visits {visits[0]} to {visits[-1]}")
        elif visits:
            self._record_failure(f"the visits were not counted one by one: {visits}")

    def _cut_power(self, lab: Lab, observer: Observer, victim: str, vip: str) -> None:
        self._screen.section(
            "A host dies", f"Its power is cut while a visitor sends {RATE_PER_SECOND} requests a second."
        )
        was_leader = observer.leader() == victim
        lost_tasks = [task for task in observer.read_state().on_host(victim) if task.ready]
        load = self._start_load(lab, vip)
        try:
            time.sleep(UNDISTURBED_LOAD_SECONDS)
            self._screen.command(["fairway", "lab", "kill", "--name", self._name, victim])
            start_time = time.monotonic()
            lab.kill(victim)
            self._screen.done(
                f"{victim} is gone at once{', and it led the cluster' if was_leader else ''}; "
                f"lost: {', '.join(sorted(task.name for task in lost_tasks)) or 'no task'}"
            )
            observer.wait(lambda state: not state.hosts.get(victim, True), "the loss is seen", REPLACED_SECONDS_MAX)
            self._screen.done("the cluster has seen that it is down", time.monotonic() - start_time)
            state, _ = observer.wait(
                lambda state: state.complete(without_host=victim),
                "every lost task is replaced",
                REPLACED_SECONDS_MAX,
            )
            seconds = time.monotonic() - start_time
            self._screen.done("every lost task runs again elsewhere and answers", seconds)
            if seconds > 8:
                self._record_failure(f"the replacement took {seconds:.1f} s; 8 s are promised")
            time.sleep(UNDISTURBED_LOAD_SECONDS)
        finally:
            result = self._end_load(load)
        self._show_tasks(state)
        self._show_load(result)
        lab.start(victim)
        _, seconds = observer.wait(lambda state: state.hosts.get(victim, False), f"{victim} is back", READY_SECONDS_MAX)
        self._screen.done(f"{victim} has power again and came back by itself", seconds)

    def _drain(self, lab: Lab, observer: Observer, host: str, vip: str, api_host: str) -> None:
        self._screen.section(
            "A host is drained", "For maintenance, say: each replacement is ready before the old task stops."
        )
        load = self._start_load(lab, vip)
        try:
            time.sleep(UNDISTURBED_LOAD_SECONDS)
            self._fairway(lab, api_host, ["host", "drain", host])
            observer.wait(
                lambda state: state.complete(without_host=host) and not state.on_host(host),
                f"{host} has no task left",
                READY_SECONDS_MAX,
            )
            time.sleep(UNDISTURBED_LOAD_SECONDS)
        finally:
            result = self._end_load(load)
        self._show_load(result)
        if result["failed"]:
            self._record_failure(f"{result['failed']} requests failed during the drain; none should")
        else:
            self._screen.done(f"{host} is empty, and no request failed")
        self._fairway(lab, api_host, ["host", "activate", host])

    # ---- helpers ---------------------------------------------------------------------------------

    def _fairway(self, lab: Lab, host: str, arguments: Sequence[str]) -> None:
        """Runs the `fairway` command against the host's daemon and shows what it prints."""
        self._screen.command(["fairway", *arguments])
        environment = {**os.environ, "FAIRWAY_SOCKET": str(lab.socket(host))}
        with subprocess.Popen(
            [str(program_folder() / "fairway"), *arguments],
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            assert process.stdout is not None
            try:
                for line in process.stdout:
                    self._screen.output(line.rstrip())
                status = process.wait(COMMAND_SECONDS_MAX)
            except BaseException:
                process.kill()
                raise
        if status != 0:
            raise LabError(f"`fairway {' '.join(arguments)}` ended with {status}; its words are above")

    def _start_load(self, lab: Lab, vip: str) -> subprocess.Popen[str]:
        return lab.popen(
            "visitor",
            [
                *(sys.executable, "-m", "lab.load", f"http://{vip}:8000/", "--json"),
                *("--rate", str(RATE_PER_SECOND), "--seconds", str(LOAD_SECONDS_MAX), "--timeout", "2"),
            ],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            cwd=_HERE.parent.parent,
        )

    def _end_load(self, load: subprocess.Popen[str]) -> dict[str, Any]:
        load.send_signal(signal.SIGINT)
        try:
            output, errors = load.communicate(timeout=30)
        except BaseException:
            load.kill()
            load.communicate()
            raise
        try:
            result: dict[str, Any] = json.loads(output)
        except ValueError:
            raise LabError(f"the load generator gave no result: {errors.strip()[-500:]}") from None
        return result

    def _show_load(self, result: dict[str, Any]) -> None:
        text = (
            f"{result['sent']} requests, {result['failed']} failed"
            f" (p50 {result['latency_ms_p50']:.0f} ms, p99 {result['latency_ms_p99']:.0f} ms)"
        )
        if result["failed"]:
            text += f"; those were sent within {result['failing_span_seconds']:.1f} s"
        self._screen.done(text)
        for reason, count in sorted(result["reasons"].items(), key=lambda item: -item[1])[:4]:
            self._screen.note(f"{count} x {reason}")

    def _record_failure(self, text: str) -> None:
        self.failures.append(text)
        self._screen.bad(text)
