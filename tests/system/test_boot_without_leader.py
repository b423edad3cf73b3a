"""A real host that boots alone. tests/simulated/test_boot_without_leader.py has the variants."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.system.cluster import Cluster
from tests.system.conftest import keep_logs, make_lab

pytestmark = [pytest.mark.lab, pytest.mark.release]

APP = """
name: shop
services:
  db:
    image: static-web:1
    init: true
    command: [sh, -c, "echo started >> /data/log; sync /data/log /data; exec httpd -f -p 8000 -h /data"]
    ports: ["8081:8000"]
    volumes: ["data:/data"]
    deploy: {placement: {constraints: [node.hostname != host-1]}}
    x-fairway: {http: {port: 8000, routes: [{path: /}]}}
volumes: {data: {}}
"""


def test_the_host_with_the_volume_serves_its_port_and_route_without_the_voter(tmp_path: Path) -> None:
    with make_lab(hosts=2) as lab:
        try:
            _boot_alone_and_return(Cluster(lab, tmp_path))
        finally:
            keep_logs(lab)


def _boot_alone_and_return(cluster: Cluster) -> None:
    lab = cluster.lab

    def starts(port: int) -> int:
        curl = ["curl", "-sSf", "-m", "1", "--noproxy", "*", f"http://{lab.address('host-2')}:{port}/log"]
        return lab.run_in("host-2", curl).stdout.count("started")

    def says(text: str) -> bool:
        return text in cluster.fairway("status", host="host-2", ok=False).stdout

    cluster.load_image("static-web")
    cluster.deploy(APP)
    lab.kill("host-1")
    cluster.wait(lambda: says("To start:   host-1,"), "the missing voter is named")
    lab.kill("host-2")
    lab.start("host-2")
    cluster.wait(lambda: starts(8081) == starts(80) == 2, "the port and the route are served")
    assert says("Running:    shop/db.1")

    lab.start("host-1")
    cluster.wait_steady()
    cluster.wait(lambda: [task["status"]["host_restarts"] for task in cluster.tasks()] == [1], "the task is adopted")
    cluster.wait(lambda: starts(8081) == 2, "it has not started again")
