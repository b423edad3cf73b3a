"""Draws a Compose file and the steps of its life from a seed."""

from __future__ import annotations

import random
from collections.abc import Iterator
from copy import deepcopy
from dataclasses import dataclass
from typing import Any

IMAGE = "life:1"
PORT, UNUSED_PORT = 8000, 8001  # as in probe.sh
FIRST_PUBLISHED_PORT, PORTS_PER_LIFE = 18400, 6
EVENTS = ("crash", "restart", "stop start", "change", "scale", "reboot", "down up")
EVENT_COUNT = 4

Service = dict[str, Any]


@dataclass(frozen=True)
class Step:
    kind: str
    target: str  # the service that crashes, restarts, changes or scales; empty: all
    services: dict[str, Service]  # as the file has them at this step

    @property
    def leaves_it_running(self) -> bool:
        return self.kind not in ("stop", "down")


def steps_of(seed: int) -> Iterator[Step]:
    draw = random.Random(seed)
    services: dict[str, Service] = {}
    for name in ("db", "api", "web")[: draw.randint(2, 3)]:
        services[name] = _service(draw, name, services, FIRST_PUBLISHED_PORT + seed % 1000 * PORTS_PER_LIFE)
    yield Step("up", "", deepcopy(services))
    for kind in " ".join(draw.sample(EVENTS, EVENT_COUNT)).split():
        names = [name for name in services if kind != "scale" or _can_scale(services[name])]
        if not names:
            continue
        target = draw.choice(names) if kind in ("crash", "restart", "change", "scale") else ""
        if kind == "change":
            services[target]["environment"]["VERSION"] = "2"
        elif kind == "scale":
            services[target]["scale"] = 2
        yield Step(kind, target, deepcopy(services))
    yield Step("down", "", services)


def _can_scale(service: Service) -> bool:
    return "ports" not in service and not any(":" in each for each in service["volumes"])


def _service(draw: random.Random, name: str, earlier: dict[str, Service], first_port: int) -> Service:
    needs = [each for each in earlier if draw.random() < 0.7]
    service: Service = {
        "image": IMAGE,
        "scale": 1,
        "restart": draw.choice(["always", "unless-stopped"]),
        "stop_signal": draw.choice(["SIGTERM", "SIGQUIT"]),
        "init": draw.random() < 0.5,
        "volumes": draw.choice([[], ["/data"], [f"{name}:/data"]]),
        "depends_on": needs,
        "environment": {"SERVICE": name, "NEEDS": " ".join(needs), "FIRST_START_S": draw.choice(["0", "0", "5"])},
    }
    if draw.random() < 0.5:
        service["environment"]["SAVES"] = "yes"
    if draw.random() < 0.5:
        first = first_port + 2 * len(earlier)
        service["ports"] = [f"{first}:{PORT}", f"{first + 1}:{UNUSED_PORT}"][: draw.randint(1, 2)]
    if draw.random() < 0.5:
        service["healthcheck"] = {"test": f"wget -qO /dev/null 127.0.0.1:{PORT}/origin", "interval": "2s", "retries": 2}
    return service
