"""A replicated web service for tests that watch its clients."""

from __future__ import annotations

from tests.simulated.world.cluster import Cluster

REPLICAS = 6
WEB = "site/web"
APP = """
name: site
services:
  web:
    image: static-web:1
    init: true
    expose: ["8000"]
    environment: {{ROUND: "{round}"}}
    deploy: {{replicas: {replicas}}}
"""


def deploy_site(cluster: Cluster) -> None:
    cluster.load_image()
    cluster.deploy(APP.format(round=1, replicas=REPLICAS))


def running(cluster: Cluster) -> set[str]:
    """The ids of all containers that run."""
    return {container.id for host in cluster.hosts for container in host.containerd.running()}
