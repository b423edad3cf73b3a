"""Lists where Fairway does worse than Compose, and why. As a program, it prints the manual's table."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.docker_parity.lives.play import Facts
from tests.docker_parity.lives.story import Service, Step, steps_of

RECORDED = Path(__file__).with_name("recorded")  # what Docker did, by seed


@dataclass(frozen=True)
class Difference:
    fact: str
    applies: Callable[[Step, Service], bool]
    summary: str
    reason: str


DIFFERENCES = (
    Difference(
        "other files kept",
        lambda step, _: step.kind in ("crash", "restart", "start", "reboot"),
        "Files outside volumes do not outlast a crash, a restart, a stop or a reboot",
        "Each task starts from its image. Compose drops those files only when it re-creates the container",
    ),
    Difference(
        "host name kept",
        lambda step, service: step.kind == "restart" and not service["volumes"],
        "`restart` gives a service without volumes new host names",
        "The old task serves until the new one is ready, and the two cannot share a name",
    ),
    Difference(
        "reaches a server on 0.0.0.0",
        lambda _step, _service: True,
        "A client that tries only the first address of a name is refused by a server on `0.0.0.0`",
        "Names have an IPv6 address too, which glibc puts first. Set `enable_ipv6: false` on the network",
    ),
)


def unlisted(seed: int, on_compose: list[Facts], on_fairway: list[Facts]) -> Iterator[str]:
    for number, (step, expected, found) in enumerate(zip(steps_of(seed), on_compose, on_fairway, strict=True)):
        for name, service in step.services.items():
            listed = {each.fact for each in DIFFERENCES if each.applies(step, service)}
            for fact, count in expected[name].items():
                if found[name][fact] < count and fact not in listed:
                    yield f"step {number}, {step.kind} {step.target}: {name}: {fact}: {found[name][fact]}, not {count}"


def table() -> str:
    rows = [("With Fairway", "Reason"), ("---", "---"), *((each.summary, each.reason) for each in DIFFERENCES)]
    return "".join(f"| {left} | {right} |\n" for left, right in rows)


if __name__ == "__main__":
    sys.stdout.write(table())
