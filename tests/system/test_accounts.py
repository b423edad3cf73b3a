"""Invitations, tokens, renewal and revocation on real hosts, from a machine that has nothing else."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab import images
from tests.system.cluster import Cluster
from tests.system.conftest import unique_name
from tests.system.openssh import Laptop

pytestmark = pytest.mark.lab

APP = """
name: shop
services:
  web: {image: "static-web:1", init: true}
"""
ASK_HEALTH = """
import grpc, pathlib, sys
from grpc_health.v1 import health_pb2, health_pb2_grpc
pem = [pathlib.Path(sys.argv[2], f"{name}.pem").read_bytes() for name in ("ca", "key", "certificate")]
options = (("grpc.ssl_target_name_override", "api.fairway"),)
with grpc.secure_channel(f"{sys.argv[1]}:7443", grpc.ssl_channel_credentials(*pem), options) as channel:
    try:
        print(health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=30))
    except grpc.RpcError as error:
        print(error.details())
"""


@pytest.fixture
def tenant(cluster: Cluster) -> Iterator[str]:
    name = unique_name()
    cluster.fairway("tenant", "create", name)
    cluster.fairway("image", "load", str(images.build("static-web")), "--tenant", name)
    yield name
    for account in ("anna", "ci"):
        cluster.fairway("auth", "rm", account, ok=False)
    cluster.fairway("rm", "shop", "--tenant", name, ok=False)
    cluster.fairway("image", "rm", "static-web:1", "--tenant", name, ok=False)
    cluster.wait(lambda: not cluster.fairway("tenant", "rm", name, ok=False).returncode, "the tenant is removed")


def test_a_token_deploys_and_revoking_a_person_ends_her_sessions(cluster: Cluster, tenant: str, tmp_path: Path) -> None:
    pipeline, laptop = Laptop(cluster, tmp_path / "pipeline"), Laptop(cluster, tmp_path / "laptop")
    create = ("auth", "token", "create", "ci", "--role", "deployer", "--tenant", tenant, "--app", "shop", "-q")
    pipeline.environment["FAIRWAY_TOKEN"] = cluster.fairway(*create).stdout
    (tmp_path / "compose.yaml").write_text(APP)
    pipeline.fairway("deploy", str(tmp_path / "compose.yaml"), "--settle", "0s")
    refused = pipeline.fairway("exec", "web", "--", "true", check=False)
    assert f"`fairway auth grant ci --role developer --tenant {tenant} --app shop`" in refused.stderr
    assert not pipeline.folder.exists()

    renewed = cluster.fairway("auth", "token", "renew", "ci", "-q").stdout
    assert "this token was renewed" in pipeline.fairway("ls").stderr
    newest = cluster.fairway("auth", "token", "renew", "ci", "--overlap", "0", "-q").stdout
    for old in (pipeline.environment["FAIRWAY_TOKEN"], renewed):
        pipeline.environment["FAIRWAY_TOKEN"] = old
        assert "it was replaced or removed" in pipeline.fairway("ls", check=False).stderr
    pipeline.environment["FAIRWAY_TOKEN"] = newest
    assert "shop" in pipeline.fairway("ls").stdout

    follower = next(host for host in cluster.lab.hosts() if host != cluster.leader())
    line = cluster.fairway("auth", "invite", "anna", "--role", "developer", "--tenant", tenant).stdout
    laptop.fairway(*line.split()[1:], "--name", "work", "--address", cluster.lab.address(follower))
    health = [sys.executable, "-c", ASK_HEALTH, cluster.lab.address(follower), str(laptop.folder / "config/work")]
    assert "SERVING" in cluster.lab.run_in("client", health).stdout
    with laptop.started("exec", "web", "--", "sh", "-c", "echo inside; exec sleep 4321") as session:
        assert session.stdout.readline() == b"inside\n"
        cluster.fairway("auth", "revoke", "anna")
        assert session.wait(60) != 0 and b"user/anna was revoked" in session.stdout.read()
    cluster.wait(lambda: "4321" not in cluster.fairway("top", "web", "--tenant", tenant).stdout, "her process ends")
    cluster.wait(lambda: "was revoked" in cluster.lab.run_in("client", health).stdout, "health checks are refused")
