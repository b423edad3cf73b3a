"""An app whose parts fail on request, and what its containers run."""

from __future__ import annotations

import json
from typing import Any

from tests.simulated.world.cluster import Cluster

SERVE = "exec httpd -f -p 8000 -h /www"


def service(release: object, script: str = SERVE, **keys: Any) -> dict[str, Any]:
    own = {"image": "static-web:1", "init": True, "command": ["sh", "-c", script]}
    return {**own, "environment": {"RELEASE": str(release)}, **keys}


def compose(services: dict[str, Any], *, rolls_back: bool = False, **keys: Any) -> str:
    more = {"x-fairway": {"on_failure": "rollback"}} if rolls_back else {}
    return json.dumps({"name": "shop", "services": services, **more, **keys})


def shop(release: object, web: str = SERVE, *, rolls_back: bool = False, **keys: Any) -> str:
    return compose({"web": service(release, web, **keys), "worker": service(release)}, rolls_back=rolls_back)


def variables(cluster: Cluster, name: str) -> list[dict[str, str]]:
    """Returns the environment of each container that serves APP/SERVICE."""
    lines = (cluster.container(task).process["env"] for task in cluster.serving(name))
    return [dict(line.split("=", 1) for line in each) for each in lines]


def running(cluster: Cluster, *names: str) -> list[str]:
    """Returns the RELEASE of each serving container of these services of shop."""
    return [each["RELEASE"] for name in names or ("web", "worker") for each in variables(cluster, f"shop/{name}")]


def states(cluster: Cluster, app: str = "shop") -> list[tuple[int, str, int]]:
    """Returns number, state and `back_to` of each release, newest first."""
    return [(each["number"], each["state"], each["back_to"]) for each in cluster.json("history", app)["releases"]]


def task_ids(cluster: Cluster, name: str) -> set[str]:
    return {task.meta.id for task in cluster.serving(name)}
