"""What tasks need, beside the real programs that could be in their way."""

from __future__ import annotations

import secrets
from pathlib import Path

from lab.cluster import Lab
from tests.matrix.versions import versions
from tests.system.cluster import Cluster, run_in_task

RELOAD = {"ufw": ["ufw", "reload"], "firewalld": ["firewall-cmd", "--reload"]}
APP = """
name: site
services:
  web:
    image: static-web:1
    ports: ["{port}:8000"]
    stop_grace_period: 1s
    deploy: {{replicas: 2, placement: {{max_replicas_per_node: 1}}}}
"""


def run(release: str, firewall: str, folder: Path) -> dict[str, str]:
    """On two hosts with this release of Debian; returns their versions."""
    beside = (firewall, "docker", "unbound", "sshd")
    with Lab.make(f"n{secrets.token_hex(3)}", 2, debian=release, beside=beside, progress=print) as lab:
        cluster = Cluster(lab, folder)
        cluster.load_image("static-web")
        checked = cluster.fairway("check", ok=False).stdout
        assert "Docker is on this host" in checked and "port 53 (unbound)" in checked, checked
        assert "sshd listens on it" in cluster.deploy(APP.format(port=22), ok=False).stderr
        cluster.deploy(APP.format(port=8080))
        cluster.wait(lambda: _tasks_reach_each_other(cluster), "tasks reach each other")
        for host in lab.hosts():
            lab.run_in(host, RELOAD[firewall])
        cluster.wait(lambda: _tasks_reach_each_other(cluster), "tasks reach each other after a reload")
        return versions(lab, "host-1", "runc")


def _tasks_reach_each_other(cluster: Cluster) -> bool:
    """By IPv4, which Docker's firewall drops; and names resolve before a second name server would be asked."""
    one, other = cluster.tasks("web")
    script = (
        f"timeout 1 nslookup -type=a web.site.fairway.internal; timeout 2 wget -qO- http://{other['address']}:8000/"
    )
    said = run_in_task(cluster, one["meta"]["id"], "sh", "-c", script)
    return cluster.vip("web") in said and "hello" in said
