"""Valid requests that must not lead past a grant."""

from __future__ import annotations

import pytest

from daemon.network.ingress import validation
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.volume_data_pb2 import ImportVolumeRequest
from tests.simulated.access.accounts import add_account, grant
from tests.simulated.access.examples import METHODS, ask, stop_at_the_hosts
from tests.simulated.access.images import load, refusal
from tests.simulated.tenants.teams import app, refused, team
from tests.simulated.world.cluster import Cluster


def test_a_grant_for_one_app_imports_into_no_volume_of_another(
    monkeypatch: pytest.MonkeyPatch, cluster: Cluster
) -> None:
    passed_on, red = stop_at_the_hosts(monkeypatch), team(cluster, "red")
    red.deploy(app("volumes: ['data:/data']", "blog", "volumes: {data: {}}"))
    red.fairway("rm", "blog")
    cluster.wait_stored(lambda: not len(cluster.store.table(objects.Task)), "nothing uses the volume")
    anna = add_account(cluster, "anna", grant("developer", "red", "shop"))
    request = ImportVolumeRequest(start={"app": "blog", "volume": "data", "replace": True})
    answer = cluster.simulation.call(ask, anna.control(), METHODS["ImportVolume"], request)
    assert not passed_on
    assert "lacks the right 'manage'" in answer.details


def test_two_tenants_may_choose_the_same_request_id(cluster: Cluster) -> None:
    spec = {"container": {"image": "web:1", "init": True}, "replicas": 1}
    deploy = control.DeployAppRequest(app={"name": "shop", "services": {"web": spec}}, request_id="build-1")
    run = control.RunOnceRequest(service="web", request_id="run-1")
    for tenant in ("red", "blue"):
        stub = team(cluster, tenant).control()
        for _repeated in range(2):
            cluster.call(stub.DeployApp, deploy)
            cluster.call(stub.RunOnce, run)
        assert cluster.store.table(objects.App).unique("name", (tenant, "shop")).generation == 1
        assert len(cluster.store.table(objects.Service).by("app", (tenant, "shop"))) == 2


def test_a_rollback_keeps_to_the_registries_of_today(cluster: Cluster) -> None:
    red = team(cluster, "red")
    red.deploy(app())
    load(red, "2")
    red.deploy(app())
    cluster.fairway("tenant", "update", "red", "--registry", "ghcr.example")
    assert "may only use images from ghcr.example" in refusal(red, "service", "rollback", "web")
    red.fairway("restart", "web")
    red.fairway("service", "rollback", "web", "--to", "2")


def test_a_route_is_checked_with_a_config_that_its_deployer_may_only_use(
    monkeypatch: pytest.MonkeyPatch, cluster: Cluster
) -> None:
    monkeypatch.setattr(validation, "refusal", lambda *_: "")
    red = team(cluster, "red", "--domain", "red.example")
    red.fairway("config", "create", "page", "-", stdin="x" * 70_000)
    route = "{hosts: red.example, respond: {status: 200, page: page}}"
    text = app(f"x-fairway: {{http: {{port: 80, routes: [{route}]}}}}", top="configs: {page: {external: true}}")
    ci = add_account(cluster, "ci", grant("deployer", "red", "shop", uses=("config/page",)))
    assert "is larger than 64 KiB" in refused(ci, text)
    told = refused(add_account(cluster, "other", grant("deployer", "red", "shop")), text)
    assert "--use config/page" in told
