"""Plays lives side by side, and counts for each step and service what went well. More is better in every count."""

from __future__ import annotations

import contextlib
import json
import os
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from bench.programs import wait
from daemon.agent.tasks.scans import START_MS_MIN
from lab import images
from lab.layout import LabError
from tests.docker_parity.engines import Engine
from tests.docker_parity.lives.story import IMAGE, Step, steps_of
from tests.docker_parity.sides import write_image
from tests.system.cluster import Failed

STEP_S_MAX, ANSWER_S_MAX, POLL_S, COMMAND_POLL_S = 180.0, 30.0, 0.2, 2.0
PIPE_BYTES = 1 << 16
KEPT = ("host name kept", "volume kept", "other files kept")  # in the order of a start's details
WHILE_DOWN = "requests while it is replaced"  # minus the number that failed

Facts = dict[str, dict[str, int]]  # by service


def probe_image(folder: Path) -> Path:
    root = images.base_root()
    root.add_text("probe", Path(__file__).with_name("probe.sh").read_text(), 0o755)
    write_image(path := folder / "image.tar", IMAGE, {"Entrypoint": ["/probe"], "Env": ["PATH=/usr/bin"]}, root.layer())
    return path


class Event(NamedTuple):
    service: str
    run: str
    kind: str
    details: list[str]


class Witness:
    """Reads what the probes report. A pipe in a read-only mount does not count as data of theirs."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True)
        os.mkfifo(folder / "events")
        os.mkfifo(folder / "silence")
        self.folder = folder
        self.events: list[Event] = []  # of the present step
        self.running: dict[str, Event] = {}  # starts, by run
        self._pipe = os.open(folder / "events", os.O_RDWR | os.O_NONBLOCK)

    def close(self) -> None:
        os.close(self._pipe)

    def order(self, *words: object) -> None:
        (new := self.folder / "order.new").write_text(" ".join(map(str, words)) + "\n")
        new.replace(self.folder / "order")

    def all_have_checked(self) -> bool:
        self._read()
        return self.running.keys() <= {each.run for each in self.events if each.kind == "checked"}

    def _read(self) -> None:
        with contextlib.suppress(BlockingIOError):
            for service, run, kind, *details in map(str.split, os.read(self._pipe, PIPE_BYTES).decode().splitlines()):
                self.events.append(event := Event(service, run, kind, details))
                if kind == "start":
                    self.running[run] = event
                elif kind == "end":
                    self.running.pop(run, None)

    def has_seen(self, step: Step) -> bool:
        self._read()
        wanted = Counter({name: each["scale"] for name, each in step.services.items() if step.leaves_it_running})
        has_started = not step.target or any(
            (each.service, each.kind) == (step.target, "start") for each in self.events
        )
        return has_started and Counter(each.service for each in self.running.values()) == wanted


class Life:
    def __init__(self, engine: Engine, seed: int) -> None:
        self.facts: list[Facts] = []
        self.error: Exception | None = None
        self._engine = engine
        self._project = engine.folder / f"life{seed}"
        self._project.mkdir()
        self._witness = Witness(engine.folder / "witness" / self._project.name)
        self._steps = self._play(seed)

    def advance(self) -> bool:
        """Plays until the end, or returns True when the hosts must reboot."""
        try:
            return next(self._steps, False)
        except (LabError, Failed) as error:
            self.error = error
            return False

    def _play(self, seed: int) -> Iterator[bool]:
        before: list[Event] = []
        with contextlib.closing(self._witness) as witness:
            for step in steps_of(seed):
                witness.events.clear()
                witness.order("load" if step.target else "rest")
                if step.kind == "reboot":
                    witness.running.clear()
                    yield True
                is_accepted = self._take(step)
                facts = {name: _of_stops(name, step, witness.events) for name in step.services}
                if step.leaves_it_running:
                    witness.order("check", len(self.facts))
                    wait(witness.all_have_checked, f"the clients have checked after {step}", STEP_S_MAX, POLL_S)
                    after = list(witness.running.values())
                    for name in step.services:
                        facts[name] |= _of_starts(name, step, before, after) | self._of_clients(name, step)
                    before = after
                    time.sleep(START_MS_MIN / 1000)  # the programs do their work
                    if step.kind in ("crash", "reboot"):
                        self._wait_settled(step)
                self.facts.append({name: each | {"exit status 0": int(is_accepted)} for name, each in facts.items()})

    def _wait_settled(self, step: Step) -> None:
        wait(lambda: self._engine.has_settled(self._project), f"{step} has settled", STEP_S_MAX, COMMAND_POLL_S)
        time.sleep(2 * POLL_S)  # they save once more

    def _take(self, step: Step) -> bool:
        """Returns whether the command reported success."""
        engine, project, witness, is_accepted = self._engine, self._project, self._witness, True
        mount = f"{witness.folder}:/witness:ro"
        services = {name: each | {"volumes": [*each["volumes"], mount]} for name, each in step.services.items()}
        volumes = {name: {} for name, each in services.items() if f"{name}:/data" in each["volumes"]}
        (project / "compose.yaml").write_text(json.dumps({"services": services, "volumes": volumes}))
        if step.kind == "crash":
            witness.order("crash", next(run for run, each in witness.running.items() if each.service == step.target))
        elif step.kind != "reboot":
            words = {"change": ["up"], "scale": ["up"], "restart": ["restart", step.target]}.get(step.kind, [step.kind])
            try:
                engine.take(project, *words)
            except Failed as error:
                (project / f"step-{len(self.facts)}.log").write_text(str(error))
                is_accepted = False
                self._wait_settled(step)  # an update goes on
        wait(lambda: witness.has_seen(step), f"{step} is done", STEP_S_MAX, POLL_S)
        return is_accepted

    def _of_clients(self, name: str, step: Step) -> dict[str, int]:
        service, events = step.services[name], self._witness.events
        checks = (each.details for each in events if (each.service, each.kind) == (name, "checked"))
        facts = {"reaches its dependencies": int(["badly"] not in checks)}
        failed_count = sum((each.kind, each.details) == ("failed", [name]) for each in events)
        if step.target:
            facts[WHILE_DOWN if _has_gap(name, events) else "requests"] = -failed_count
        if "ports" in service:
            address = f"127.0.0.1:{service['ports'][0].partition(':')[0]}/origin"
            fetch = ["busybox", "timeout", "2", "busybox", "wget", "-Y", "off", "-qO", "/dev/null", address]
            facts["published port answers"] = _soon(lambda: not self._engine.on_host(fetch).returncode)
        return facts


def play(engine: Engine, seeds: Iterable[int]) -> dict[int, Life]:
    """The lives share one reboot."""
    lives = {seed: Life(engine, seed) for seed in seeds}
    engine.allow_mount(engine.folder / "witness")
    with ThreadPoolExecutor(len(lives)) as pool:
        while sum(pool.map(Life.advance, lives.values())):
            engine.reboot()
    return lives


def _has_gap(name: str, events: list[Event]) -> bool:
    """Returns whether a program of the service ended before its successor had started."""
    kinds = [each.kind for each in events if each.service == name and each.kind in ("start", "end")]
    return kinds[:1] == ["end"]


def _of_stops(name: str, step: Step, events: list[Event]) -> dict[str, int]:
    service = step.services[name]
    signals = [f"SIG{each.details[0]}" for each in events if (each.service, each.kind) == (name, "signal")]
    ends = [place for place, each in enumerate(events) if (each.service, each.kind) == (name, "end")]
    meanwhile = events[: max(ends, default=0)]
    return {
        "undisturbed": int(not ends),
        "right signal": int(set(signals) <= {service["stop_signal"]}),
        "last job done": int(all(events[place].details != ["lost"] for place in ends)),
        "ended first": int(
            not any(each.kind == "signal" and each.service in service["depends_on"] for each in meanwhile)
        ),
    }


def _of_starts(name: str, step: Step, before: list[Event], after: list[Event]) -> dict[str, int]:
    facts = {}
    for place, fact in enumerate(KEPT):
        old, new = ({each.details[place] for each in starts if each.service == name} for starts in (before, after))
        facts[fact] = len(old & new)
    if not step.services[name]["volumes"]:
        del facts["volume kept"]
    return facts


def _soon(condition: Callable[[], bool]) -> int:
    try:
        wait(condition, "it answers", ANSWER_S_MAX, POLL_S)
    except LabError:
        return 0
    return 1
