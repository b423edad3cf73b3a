"""The data that a real task has without a named volume outlast a drain, and arrive in volumes that are added."""

from __future__ import annotations

import json

import pytest

from tests.system.cluster import Cluster, run_in_task

pytestmark = pytest.mark.lab

# Like Redis, it saves its rows when it stops.
SCRIPT = "trap 'echo saved >>/db/rows; exit' TERM; sleep 1d & wait"


def app(*mounts: str) -> str:
    service = {"image": "static-web:1", "entrypoint": ["sh", "-c", SCRIPT], "volumes": mounts}
    volumes: dict[str, object] = {mount.partition(":")[0]: {} for mount in mounts if ":" in mount}
    return json.dumps({"name": "unnamed", "services": {"s": service}, "volumes": volumes})


def test_data_follow_a_drain_and_fill_new_volumes(cluster: Cluster) -> None:
    def shell(script: str) -> list[str]:
        return run_in_task(cluster, "unnamed/s", "sh", "-c", script).split()

    def host() -> str:
        return cluster.node_names()[cluster.tasks("unnamed/s")[0]["node_id"]]

    cluster.deploy(app("/db"))
    shell("echo first >/db/rows; chown 70:71 /db /db/rows; chmod 700 /db")
    cluster.fairway("host", "drain", old_host := host())
    cluster.fairway("host", "activate", old_host)
    assert host() != old_host
    assert shell("cat /db/rows; stat -c %u:%g:%a /db") == ["first", "saved", "70:71:700"]

    # The layer gets a new file, a link, a deleted file and a replaced folder.
    shell("cd /www; echo mine >upload; chown 70 upload; ln -s /etc link; rm -r index.html cgi-bin; mkdir cgi-bin")
    cluster.deploy(app("db:/db", "www:/www"))
    assert shell("cat /db/rows; stat -c %u:%g:%a /db") == ["first", "saved", "saved", "70:71:700"]
    assert shell("cd /www; find . | sort") == [".", "./cgi-bin", "./link", "./upload"]
    assert shell("cd /www; cat upload; stat -c %u upload; readlink link; grep -c ' /www ' /proc/mounts") == [
        "mine",
        "70",
        "/etc",
        "1",
    ]
    cluster.remove("unnamed")
