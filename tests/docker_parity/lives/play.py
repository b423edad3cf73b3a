"""Plays a life, and counts for each step and service what went well. More is better in every count."""

from __future__ import annotations

import contextlib
import json
import os
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bench.programs import wait
from lab.layout import LabError
from tests.docker_parity.lives.engines import Compose, Fairway
from tests.docker_parity.lives.story import IPV4_PORT, PORT, Step, steps_of

STEP_S_MAX, ANSWER_S_MAX, POLL_S = 120.0, 15.0, 0.2
PIPE_BYTES = 1 << 16
KEPT = ("host name kept", "volume kept", "other files kept")  # in the order of a start's details

Facts = dict[str, dict[str, int]]  # by service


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
        self.folder = folder
        self.events: list[Event] = []  # of the present step
        self.running: dict[str, Event] = {}  # starts, by run
        self._pipe = os.open(folder / "events", os.O_RDWR | os.O_NONBLOCK)

    def close(self) -> None:
        os.close(self._pipe)

    def has_seen(self, step: Step) -> bool:
        with contextlib.suppress(BlockingIOError):
            for service, run, kind, *details in map(str.split, os.read(self._pipe, PIPE_BYTES).decode().splitlines()):
                self.events.append(event := Event(service, run, kind, details))
                if kind == "start":
                    self.running[run] = event
                elif kind == "end":
                    self.running.pop(run, None)
        wanted = Counter({name: each["scale"] for name, each in step.services.items() if step.leaves_it_running})
        has_started = not step.target or any(
            (each.service, each.kind) == (step.target, "start") for each in self.events
        )
        return has_started and Counter(each.service for each in self.running.values()) == wanted


def play(engine: Compose | Fairway, seed: int) -> list[Facts]:
    (project := engine.folder / f"life{seed}").mkdir()
    found: list[Facts] = []
    before: list[Event] = []
    with contextlib.closing(Witness(engine.folder / "witness" / project.name)) as witness:
        try:
            for step in steps_of(seed):
                _take(engine, project, step, witness)
                facts = {name: _of_stops(name, step, witness.events) for name in step.services}
                if step.leaves_it_running:
                    after = list(witness.running.values())
                    for name in step.services:
                        facts[name] |= _of_starts(name, step, before, after) | _of_clients(engine, project, name, step)
                    before = after
                found.append(facts)
        except Exception:
            engine.take(project, Step("down", "", {}))  # the next life needs its ports
            raise
    return found


def _take(engine: Compose | Fairway, project: Path, step: Step, witness: Witness) -> None:
    mount = f"{witness.folder}:/witness:ro"
    services = {name: each | {"volumes": [*each["volumes"], mount]} for name, each in step.services.items()}
    volumes = {name: {} for name, each in services.items() if f"{name}:/data" in each["volumes"]}
    (project / "compose.yaml").write_text(json.dumps({"services": services, "volumes": volumes}))
    witness.events.clear()
    if step.kind == "reboot":
        witness.running.clear()
    engine.take(project, step)
    wait(lambda: witness.has_seen(step) and engine.has_settled(project), f"{step} is done", STEP_S_MAX, POLL_S)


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


def _of_clients(engine: Compose | Fairway, project: Path, name: str, step: Step) -> dict[str, int]:
    service, facts = step.services[name], {}
    if needs := service["depends_on"]:
        script = " && ".join(
            f"nslookup -type=a {each}. 127.0.0.11 && timeout 2 wget -qO- {each}:{PORT}/origin" for each in needs
        )
        facts["reaches its dependencies"] = _soon(partial(engine.succeeds_in, project, name, script))
        script = f"timeout 2 wget -qO- {needs[0]}:{IPV4_PORT}/origin"  # it tries only the first address
        facts["reaches a server on 0.0.0.0"] = int(engine.succeeds_in(project, name, script))
    if "ports" in service:
        facts["published port answers"] = _soon(partial(engine.answers, int(service["ports"][0].partition(":")[0])))
    return facts


def _soon(condition: Callable[[], bool]) -> int:
    try:
        wait(condition, "it answers", ANSWER_S_MAX, POLL_S)
    except LabError:
        return 0
    return 1
