"""Calls that one region passes on to another."""

from __future__ import annotations

import base64
from collections.abc import Callable
from functools import partial
from typing import Any

import grpc
import pytest

from connection import contexts
from daemon.network.regions import forwarding
from proto.audit_pb2 import AuditRecord
from proto.control_pb2 import ListAppsRequest
from proto.regions_api_pb2 import OnBehalf
from proto.regions_pb2 import Region
from tests.in_region import direct
from tests.simulated.access.accounts import add_account, add_tenant, grant, pem_of, stored_contexts
from tests.simulated.judge.record import Rule
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.images import write_archive
from tests.simulated.world.regions import World

APP = "name: {}\nservices:\n  web: {{image: 'static-web:1', environment: {{PASSWORD: hunter2}}}}\n"


@pytest.fixture
def to(monkeypatch: pytest.MonkeyPatch) -> Callable[[str], None]:
    """`to("us")`: the commands that follow get their connection from `in_region`; `to("")` ends that."""
    return partial(direct, monkeypatch)


def records(cluster: Cluster, action: str) -> set[tuple[str, str, str]]:
    found = [each for each in cluster.store.table(AuditRecord) if each.action == action]
    return {(each.actor, each.details.get("region", ""), AuditRecord.Outcome.Name(each.outcome)) for each in found}


def test_by_default_a_peer_may_only_look(make_world: Callable[..., World], to: Callable[[str], None]) -> None:
    world = make_world(eu=3, us=3)
    world.pair("eu", "us")
    eu, us = world["eu"], world["us"]
    us.load_image()
    us.deploy(APP.format("shop"))
    us.fairway("raft", "transfer", "us-2")  # so that both sides forward
    follower = eu.followers()[0]
    to("us")
    assert eu.fairway("node", "ls", "-q", host=follower).stdout.split() == ["us-1", "us-2", "us-3"]
    shown = eu.fairway("inspect", "shop/web", host=follower).stdout
    assert "PASSWORD" in shown and "hunter2" not in shown
    refused = eu.fairway("scale", "shop/web=2", host=follower, ok=False).stderr
    assert "in region us: region/eu:local/root lacks the right 'deploy'" in refused
    assert "`fairway auth grant region/eu --role deployer" in refused
    assert records(eu, "list-nodes") == {("local/root", "us", "OUTCOME_ALLOWED")}
    assert records(us, "list-nodes") == {("region/eu:local/root", "", "OUTCOME_ALLOWED")}
    assert records(us, "scale-service") == {("region/eu:local/root", "", "OUTCOME_REFUSED")}

    to("")
    us.fairway("auth", "grant", "region/eu", "--role", "deployer")
    eu.judge.waive(Rule.WORDS)  # it would look for the app in eu
    to("us")
    eu.deploy(APP.format("blog"), host=follower)
    assert len(us.serving("blog/web")) == 1 and not eu.tasks("blog/web")
    assert ("region/eu:local/root", "", "OUTCOME_ALLOWED") in records(us, "deploy-app")

    following = eu.start("logs", "-f", "blog/web", host=follower)
    world.sleep(3)
    to("")
    assert not following.done
    us.fairway("region", "rm", "eu")
    world.wait(
        lambda: not any(host.daemon.parts.voter_parts.regions.links._open for host in us.hosts), "us hangs up", 3
    )
    world.wait(
        lambda: not any(each.calls for each in follower.daemon.parts.voter_parts.regions.links._open),
        "the stream ends",
        3,
    )
    following.interrupt()


def test_a_caller_gets_no_more_than_at_home(two: World, to: Callable[[str], None]) -> None:
    eu, us = two["eu"], two["us"]
    two.pair("eu", "us", "--role", "admin")
    for tenant in ("red", "blue"):
        add_tenant(eu, tenant)
        add_tenant(us, tenant)
        us.fairway("image", "load", str(write_archive(us.folder / "image.tar")), "--tenant", tenant)
        us.deploy(APP.format(tenant), "--tenant", tenant)
    anna = add_account(eu, "anna", grant("viewer", "red"))
    to("us")
    assert [each["app"]["meta"]["name"] for each in anna.json("ls", "--all-tenants")] == ["red"]
    assert "hunter2" not in anna.fairway("inspect", "red/web").stdout
    assert "user/anna lacks the right 'view'" in anna.fairway("ls", "--tenant", "blue", ok=False).stderr
    assert "user/anna lacks the right 'deploy'" in anna.fairway("scale", "red/web=2", ok=False).stderr
    assert records(eu, "scale-service") == {("user/anna", "us", "OUTCOME_REFUSED")} and not records(us, "scale-service")
    assert (
        "hunter2"
        in eu.fairway(
            "inspect", "red/web", "--tenant", "red", "--context", "", "--socket", str(eu.hosts[0].config.socket_path)
        ).stdout
    )
    to("")
    assert "ingress_addresses" not in str(anna.json("region", "ls"))

    claim = base64.b64encode(OnBehalf(actor="user/boss", grants=[grant("admin")]).SerializeToString()).decode()
    with pytest.raises(grpc.aio.AioRpcError, match="user/anna lacks"):
        metadata = ("fairway-on-behalf", claim), ("fairway-tenant", "blue"), ("fairway-region", "us")
        eu.call(anna.control().ListApps, ListAppsRequest(), metadata=metadata)


def test_no_role_no_second_hop_and_no_waiting(
    make_world: Callable[..., World], to: Callable[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    world = make_world(eu=1, us=1, ap=1)
    world.pair("eu", "us")
    world.pair("us", "ap", "--role", "none")
    eu, us = world["eu"], world["us"]
    to("ap")
    assert "there is no such region; there are eu, us" in eu.fairway("ls", ok=False).stderr
    assert "region/us:local/root lacks the right 'view'" in us.fairway("node", "ls", ok=False).stderr

    relay = forwarding.relay

    async def onwards(*arguments: Any, metadata: Any, **options: Any) -> Any:
        return await relay(*arguments, metadata=(*metadata, ("fairway-region", "ap")), **options)

    to("us")
    with monkeypatch.context() as patched:
        patched.setattr(forwarding, "relay", onwards)
        assert "is not passed on again" in eu.fairway("ls", ok=False).stderr

    world.go_dark("us")
    for seconds_max in (10.5, 0.1):
        began_s, done = world.simulation.now_s, eu.fairway("ls", ok=False)
        assert done.returncode == 3 and "region us does not answer" in done.stderr
        assert world.simulation.now_s - began_s < seconds_max
        world.wait_state("eu", "us", Region.STATE_SILENT)


@pytest.mark.release
def test_the_operators_own_context_is_preferred(paired: World, to: Callable[[str], None]) -> None:
    eu, us = paired["eu"], paired["us"]
    add_account(us, "anna", grant("admin"))
    address, cluster_id = f"{us.hosts[0].address}:7443", paired.peer("eu", "us").cluster_id
    contexts.add(stored_contexts(eu), "america", [address], pem_of(us, "anna"), cluster_id)
    to("us")
    assert eu.json("auth", "whoami")["actor"] == "user/anna"
    to("eu")
    assert eu.json("auth", "whoami")["actor"] == "local/root"
