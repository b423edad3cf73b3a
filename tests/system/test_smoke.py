"""The lab of `./run test`: an app on three hosts is deployed, routed, updated and backed up, and loses a host."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.system.cluster import Cluster, assert_serves, run_in_task, steady_load
from tests.system.conftest import make_lab

pytestmark = pytest.mark.lab

APP = """
name: shop
services:
  web:
    image: static-web:1
    command: [sh, -c, "echo version {version} >/www/index.html; exec httpd -f -p 8000 -h /www"]
    init: true
    ports: ["8080:8000"]
    deploy: {{replicas: 3}}
    x-fairway: {{http: {{port: 8000, routes: [{{path: /}}]}}}}
  db:
    image: static-web:1
    init: true
    secrets: [password]
    volumes: ["data:/data"]
    deploy: {{placement: {{constraints: [node.hostname == host-2]}}}}
secrets:
  password: {{file: ./password}}
volumes:
  data: {{x-fairway: {{backup: {{to: offsite}}}}}}
"""
PASSWORD = "correct horse battery staple"


def test_an_app_is_deployed_updated_and_restored_and_survives_a_power_cut(tmp_path: Path) -> None:
    with make_lab(3) as lab:
        lab.client()
        cluster = Cluster(lab, tmp_path)
        deploy(cluster)
        update(cluster)
        back_up_and_restore(cluster)
        lose_the_leader(cluster)


def pages(cluster: Cluster) -> set[str]:
    """Returns what a client gets from the route and from the published port of each host that is on."""
    lab = cluster.lab
    urls = [f"http://{lab.address(host)}:{port}/" for host in filter(lab.is_on, lab.hosts()) for port in (80, 8080)]
    return {lab.run_in("client", ["busybox", "wget", "-Y", "off", "-qO-", url]).stdout.strip() for url in urls}


def deploy(cluster: Cluster) -> None:
    password = cluster.folder / "password"
    password.write_text(PASSWORD)
    repository = cluster.folder / "offsite"
    repository.mkdir()
    cluster.fairway(
        "backup", "target", "create", "offsite", f"--repository={repository}", f"--password-file={password}"
    )
    cluster.load_image("static-web")
    cluster.deploy(APP.format(version=1))
    assert pages(cluster) == {"version 1"}
    assert len({task["node_id"] for task in cluster.tasks("shop/web")}) == 3
    assert run_in_task(cluster, "shop/db", "wget", "-qO-", "http://web:8000/") == "version 1\n"
    assert run_in_task(cluster, "shop/db", "cat", "/run/secrets/password") == PASSWORD


def update(cluster: Cluster) -> None:
    with steady_load(cluster, f"http://{cluster.lab.address('host-3')}/", rate=30) as finish:
        cluster.deploy(APP.format(version=2))
        result = finish()
    assert result["ok"] and not result["failed"], result["reasons"]
    assert pages(cluster) == {"version 2"}


def back_up_and_restore(cluster: Cluster) -> None:
    run_in_task(cluster, "shop/db", "sh", "-c", "echo paid >/data/orders")
    cluster.fairway("volume", "backup", "shop/data")
    run_in_task(cluster, "shop/db", "rm", "/data/orders")
    cluster.fairway("volume", "restore", "shop/data", "--path", "orders")
    assert run_in_task(cluster, "shop/db", "cat", "/data/orders") == "paid\n"


def lose_the_leader(cluster: Cluster) -> None:
    lost = cluster.leader()
    survivor = next(host for host in cluster.lab.hosts() if host != lost)
    cluster.lab.kill(lost)
    cluster.wait(lambda: cluster.ready("shop/web", 3, survivor), "the lost task is replaced")
    cluster.wait_balanced("shop/web", survivor)
    assert pages(cluster) == {"version 2"}
    assert_serves(cluster, f"http://{cluster.lab.address(survivor)}/", rate=30)
