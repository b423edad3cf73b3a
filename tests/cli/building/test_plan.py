"""What `plan` and `deploy --no-build` say of images that are built here."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import grpc

from proto import control_pb2
from tests.cli.conftest import Ended
from tests.cli.control_server import ControlServer

Fairway = Callable[..., Ended]
PROJECT = "name: shop\nservices: {web: {build: .}}"


def test_a_plan_names_the_images_to_build_and_to_pull(server: ControlServer, fairway: Fairway, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(PROJECT)
    server.on("ListImages", control_pb2.ListImagesReply())
    server.refuse("ListServices", grpc.StatusCode.NOT_FOUND, "no such app")
    server.on("PlanApp", control_pb2.PlanAppReply(images_to_build=["shop-web"], images_to_pull=["memcached:1.6"]))
    ended = fairway("plan", str(tmp_path / "compose.yaml"))
    assert (ended.out.splitlines()[:2], ended.err) == (["builds shop-web", "pulls memcached:1.6"], "")
    assert server.asked("PlanApp")[0].images_to_build == ["shop-web"]


def test_a_deploy_that_may_not_build_says_how_to(server: ControlServer, fairway: Fairway, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(PROJECT)
    server.on("ListImages", control_pb2.ListImagesReply())
    server.refuse("ListServices", grpc.StatusCode.NOT_FOUND, "no such app")
    server.on("DeployApp", control_pb2.DeployAppReply())
    assert "`fairway build`" in fairway("deploy", "--no-build", "--detach", str(tmp_path / "compose.yaml")).err
