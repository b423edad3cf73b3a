"""Lists the stacks, and the steps that each goes through. Their Compose files are in `projects`."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ruamel.yaml import YAML

from tests.docker_parity.stacks import clients, images

STEPS = ("up", "crash", "restart", "stop-start", "change", "scale", "reboot", "down-up")


@dataclass(frozen=True)
class Stack:
    name: str
    client: type[clients.Client]
    port: int
    crashed: str  # the service that crashes, and is then restarted
    changed: str
    scaled: str = ""
    steps_with_job: tuple[str, ...] = ()  # a job is under way when these begin

    @property
    def folder(self) -> Path:
        return Path(__file__).with_name("projects") / self.name

    def file(self) -> dict[str, Any]:
        return YAML(typ="safe").load(self.folder / "compose.yaml")


# The slowest come first.
STACKS = {
    each.name: each
    for each in (
        Stack("rabbitmq", clients.RabbitMq, 5672, "rabbit", "rabbit"),
        Stack("django", clients.Client, 8002, "redis", "worker", "worker", ("stop-start", "change", "down-up")),
        Stack("postgres", clients.Postgres, 5432, "db", "db"),
        Stack("etcd", clients.Etcd, 2379, "etcd1", "etcd1"),
        Stack("gitea", clients.Gitea, 3000, "gitea", "db"),
        Stack("mongo", clients.Client, 8004, "mongo", "backend", "backend"),
        Stack("wordpress", clients.WordPress, 8003, "db", "wordpress"),
        Stack("haproxy", clients.Client, 8005, "web", "web", "web"),
        Stack("prometheus", clients.Prometheus, 9090, "prometheus", "exporter", "exporter"),
        Stack("php", clients.Client, 8001, "app", "app", "app"),
        Stack("mosquitto", clients.Mosquitto, 1883, "mosquitto", "mosquitto"),
        Stack("redis", clients.Redis, 6379, "redis", "redis"),
    )
}


def archives(stacks: Iterable[Stack]) -> list[Path]:
    names = {service["image"] for stack in stacks for service in stack.file()["services"].values()}
    return [images.build(name) for name in sorted(names)]
