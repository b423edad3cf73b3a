"""Lists where Fairway does worse than Compose, and why. As a program, it prints the manual's table."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.docker_parity.lives.play import WHILE_DOWN, Facts, Life
from tests.docker_parity.lives.story import Service, Step, steps_of

RECORDED = Path(__file__).with_name("recorded")  # what Docker did, by seed


@dataclass(frozen=True)
class Difference:
    facts: tuple[str, ...]
    applies: Callable[[Step, Service], bool]
    summary: str
    reason: str


def _starts_first(step: Step, service: Service) -> bool:
    return step.kind == "restart" and not service["volumes"] and "SAVES" not in service["environment"]


def _starts_slowly(service: Service) -> bool:
    is_slow = "healthcheck" in service and service["environment"]["FIRST_START_S"] != "0"
    return is_slow and "ports" not in service and (service["scale"] > 1 or not service["volumes"])


DIFFERENCES = (
    Difference(
        ("host name kept", "other files kept"),
        _starts_first,
        "`restart` gives a task without data a new host name, and its start writes its files again",
        "The old task serves until the new one is ready, and the two cannot share a name or files",
    ),
    Difference(
        ("exit status 0",),
        lambda step, _: step.leaves_it_running and any(map(_starts_slowly, step.services.values())),
        "A command [may fail](#health-checks) if a new task without ports turns unhealthy. The task runs on",
        "Fairway waits for health, like `docker compose up --wait`. Set `start_period`",
    ),
    Difference(
        (WHILE_DOWN,),
        lambda step, _: step.kind != "scale",
        "Other requests fail while a program is down, though no more in total",
        "Connections wait for the next task, which can take longer than a short timeout allows",
    ),
)


def recorded(seed: int) -> list[Facts]:
    return list(map(json.loads, (RECORDED / f"{seed}.jsonl").read_text().splitlines()))


def unlisted(seed: int, on_compose: list[Facts], life: Life) -> Iterator[str]:
    if life.error is not None:
        yield f"life {seed}: {life.error}"
    for number, (step, expected, found) in enumerate(zip(steps_of(seed), on_compose, life.facts, strict=False)):
        for name, service in step.services.items():
            listed = {fact for each in DIFFERENCES if each.applies(step, service) for fact in each.facts}
            for fact, count in found[name].items():
                usual = expected[name].get(fact, expected[name].get(WHILE_DOWN, 0))
                if count < usual and not (fact in listed and fact in expected[name]):
                    yield f"life {seed}, step {number}, {step.kind} {step.target}: {name}: {fact}: {count}, not {usual}"


def table() -> str:
    rows = [("With Fairway", "Reason"), ("---", "---"), *((each.summary, each.reason) for each in DIFFERENCES)]
    return "".join(f"| {left} | {right} |\n" for left, right in rows)


if __name__ == "__main__":
    sys.stdout.write(table())
