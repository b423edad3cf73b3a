"""The audit log, through the command line."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest

from daemon.access.audit import calls, folding
from daemon.node.ids import new_id
from daemon.operations.join import initialise
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.audit_pb2 import AuditRecord, ListAuditRequest
from proto.host_pb2 import ExecInput, ExecStart
from tests.simulated.access.accounts import add_account, add_tenant, grant
from tests.simulated.audit.records import APP, IN_RED, records
from tests.simulated.judge.record import Rule
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.kernel import system


def flood(cluster: Cluster, method: Callable[..., Any], requests: list[Any]) -> None:
    async def call_all() -> None:
        for request in requests:
            with contextlib.suppress(grpc.aio.AioRpcError):
                await method(request)

    cluster.simulation.call(call_all)


@pytest.mark.usefixtures("voters")
def test_a_change_is_recorded_once_in_its_own_transaction(cluster: Cluster, image: None) -> None:
    anna = add_account(cluster, "anna", grant("developer", "default"))
    anna.deploy(APP.format(name="shop"))
    anna.fairway("plan", str(cluster.folder / "compose.yaml"), ok=False)
    anna.fairway("ps")
    anna.fairway("secret", "create", "key", "-", stdin="hunter2")
    follower = cluster.followers()[0]
    again = control.RestartRequest(target="shop/web", request_id=new_id())
    revisions = [cluster.call(anna.control(follower).RestartTasks, again).revision for _ in range(2)]
    cluster.wait_steady()
    cluster.fairway("scale", "shop/web=0", host=follower)

    mine = [each for each in records(cluster, "--user", "anna") if each["action"] != "pull-image"]
    deploy, secret, restart = mine
    assert (deploy["action"], deploy["target"], deploy["tenant"], deploy["app"]) == (
        "deploy-app",
        "shop",
        "default",
        "shop",
    )
    assert ("service", "shop/web", "created") in [
        (each["kind"], each["name"], each["change"]) for each in deploy["objects"]
    ]
    assert (secret["objects"][0]["kind"], secret["outcome"]) == ("secret", "allowed")
    assert (restart["actor"], restart["revision"], restart["origin"]) == ("user/anna", revisions[0], follower.address)
    (scale,) = records(cluster, "--app", "shop", "--user", "local/root")
    assert (scale["details"], scale["origin"]) == ({"replicas": "0"}, follower.name)
    assert b"hunter2" not in b"".join(each.SerializeToString() for each in cluster.store.table(AuditRecord))
    assert "user/anna from " in cluster.fairway("audit", "--since", "1h").stdout
    assert not records(cluster, "--app", "blog") and not records(cluster, "--until", "1h")


@pytest.mark.usefixtures("voters")
def test_an_action_is_recorded_by_the_voter_that_serves_it(cluster: Cluster, image: None) -> None:
    cluster.deploy(APP.format(name="shop"))
    (task,) = cluster.serving("shop/web")
    cluster.judge.waive(Rule.WITHDRAWAL)  # it takes any signal for a stop
    following = cluster.start("audit", "-f", "-o", "json", "--app", "shop", host=cluster.followers()[1])
    cluster.fairway("signal", "web", "--signal", "CONT", host=cluster.followers()[0])
    cluster.fairway("prune")
    cluster.fairway("raft", "transfer")
    cluster.fairway("stop", "web.1", host=cluster.followers()[0])
    found = records(cluster)[-4:]
    assert [each["action"] for each in found] == ["signal-tasks", "collect-garbage", "transfer-leadership", "stop-task"]
    assert [(each["name"], each["id"]) for each in found[0]["objects"]] == [("shop/web.1", task.meta.id)]
    cluster.sleep(1)
    assert [json.loads(line) for line in following.stdout.splitlines()] == records(cluster, "--app", "shop")
    following.interrupt()


def test_refusals_are_recorded_and_each_admin_sees_their_own(cluster: Cluster, image: None) -> None:
    for name in ("red", "blue"):
        add_tenant(cluster, name)
    cluster.deploy(APP.format(name="shop"), *IN_RED)
    vera = add_account(cluster, "vera", grant("viewer", "red"))
    rita, bert = (
        add_account(cluster, "rita", grant("admin", "red")),
        add_account(cluster, "bert", grant("admin", "blue")),
    )
    vera.fairway("scale", "web=0", ok=False)
    assert "lacks the right 'admin'" in vera.fairway("audit", ok=False).stderr
    vera.fairway("ls", "--tenant", "blue", ok=False)
    add_account(cluster, "gone", grant("viewer", "red"), revoked_unix_ms=1).fairway("ls", ok=False)
    add_account(cluster, "late", grant("viewer", "red"), expires_unix_ms=1).fairway("ls", ok=False)
    add_account(cluster, "ci", grant("deployer", "red", "blog")).fairway("restart", "shop/web", ok=False)
    rita.fairway("rm", "nothing", ok=False)

    async def exec_as_viewer() -> None:
        stream = vera.control().Exec()
        await stream.write(ExecInput(start=ExecStart(task_id="web.1", command=["cat", "/run/secrets/key"])))
        with pytest.raises(grpc.aio.AioRpcError, match="lacks the right 'exec'"):
            await stream.read()

    cluster.simulation.call(exec_as_viewer)
    refused = records(rita, "--refused")
    assert [each["actor"].removeprefix("user/") for each in refused] == ["vera"] * 3 + ["gone", "late", "ci", "vera"]
    assert refused[0]["reason"] == "user/vera lacks the right 'deploy' in tenant red"
    assert [each["reason"] for each in refused[3:5]] == ["revoked", "expired"]
    assert (refused[-1]["app"], refused[-1]["command"]) == ("shop", ["cat", "/run/secrets/key"])
    assert [(each["outcome"], each["reason"]) for each in records(rita, "--user", "rita")] == [("failed", "not found")]
    assert {each["tenant"] for each in records(rita)} == {"red"}
    assert not records(bert)
    assert records(cluster, "--refused") == refused
    assert records(cluster, "--tenant", "blue") == [refused[2]]


def test_a_flood_is_folded_and_pushes_out_nobody_elses_records(cluster: Cluster) -> None:
    add_tenant(cluster, "red")
    cluster.fairway("audit", "retention", "--size", "64k")
    cluster.fairway("network", "create", "kept", "--tenant", "red")
    gone = add_account(cluster, "gone", grant("deployer", "red"), revoked_unix_ms=1)
    cluster.sleep(1)
    view, revision = cluster.hosts[0].daemon.parts.view, cluster.store.revision
    requests = [control.ListServicesRequest(service=f"web{max(number - 20, 0)}") for number in range(100)]
    flood(cluster, gone.control().ListServices, requests)
    assert view.revision <= revision < cluster.store.revision  # hosts are sent nothing
    cluster.sleep(folding.WINDOW_S)
    counts = [each["count"] for each in records(cluster, "--user", "gone")]
    assert (len(counts), sum(counts)) == (folding.REFUSALS_MAX + 2, 100)

    anna = add_account(cluster, "anna", grant("admin"))
    labels = {f"{letter}{'-x' * 15}": "" for letter in "abcdefgh"}
    changes = [
        control.UpdateNodeRequest(node="host-1", set_labels=labels, reason=f"{n} {'x ' * 90}") for n in range(160)
    ]
    flood(cluster, anna.control().UpdateNode, changes)
    cluster.sleep(3)
    assert 50_000 < cluster.json("audit", "retention")["size_bytes"] <= 64 << 10
    kept = records(cluster, "--user", "anna")
    assert len(kept) < 160 and kept[-1]["details"]["reason"].startswith("159 ")
    assert [each["action"] for each in records(cluster, "--user", "root")] == ["set-audit-retention", "create-part"]

    async def page_sizes() -> list[int]:
        return [len(page.records) async for page in cluster.control().ListAudit(ListAuditRequest())]

    sizes = cluster.simulation.call(page_sizes)
    assert max(sizes) <= 100 < sum(sizes) == len(cluster.store.table(AuditRecord))


def test_records_expire_but_not_because_the_clock_jumps(cluster: Cluster) -> None:
    assert "between 64" in cluster.fairway("audit", "retention", "--size", "1g", ok=False).stderr
    cluster.fairway("audit", "retention", "--age", "1m")
    cluster.wait_stored(lambda: not len(cluster.store.table(AuditRecord)), "the record has expired", 130)
    cluster.fairway("audit", "retention", "--age", "1h")
    cluster.hosts[0].jump_clock(7200)
    cluster.sleep(70)
    assert len(records(cluster)) == 1


def test_a_full_disk_stops_limited_callers_and_no_admin(
    cluster: Cluster, image: None, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("daemon.access.audit.recorder.FULL_DISK_BYTES_MAX", 0)  # its share of the reserve is used up
    cluster.deploy(APP.format(name="shop"))
    anna, disk = add_account(cluster, "anna", grant("developer")), cluster.wait_leader().daemon.parts.machine.system
    used_bytes, disk.disk_used_bytes = disk.disk_used_bytes, disk.disk_bytes
    assert "the audit log cannot be written" in anna.fairway("stop", "web", ok=False).stderr
    assert len(cluster.serving("shop/web")) == 1
    cluster.fairway("prune")
    assert any("is not stored" in line and "collect-garbage" in line for line in caplog.messages)
    disk.disk_used_bytes = used_bytes
    cluster.sleep(1)
    outcomes = {(each["action"], each["outcome"]) for each in records(cluster) if each["action"] != "deploy-app"}
    assert outcomes >= {("stop-task", "failed"), ("collect-garbage", "allowed")}
    assert ("stop-task", "allowed") not in outcomes


def test_records_survive_a_power_cut_and_a_restore(cluster: Cluster, tmp_path: Path, passphrase: str) -> None:
    backup = str(tmp_path / "backup")
    cluster.fairway("backup", "create", backup, "--passphrase-file", passphrase)
    before = records(cluster)
    assert before[-1]["action"] == "create-backup"
    for host in cluster.hosts:
        host.cut_power()
        host.power_on()
    cluster.wait_steady()
    assert records(cluster) == before
    for host in cluster.hosts:
        host.cut_power()
    fresh = cluster.new_host()
    cluster.sleep(1)
    cluster.fairway("restore", backup, "--passphrase-file", passphrase, "--yes", host=fresh)
    cluster.wait_leader()
    cluster.fairway("network", "create", "after", host=fresh)
    after = records(cluster, host=fresh)
    assert after[: len(before)] == before and after[-1]["target"] == "after"


def test_a_change_without_room_for_its_record_is_made_and_recorded(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(calls, "OPERATIONS_MAX", 2)
    cluster.fairway("network", "create", "large")
    (network,), (record,) = cluster.store.table(objects.Network), records(cluster, action="create-part")
    assert record["objects"][0]["id"] == network.meta.id and record["revision"] > network.meta.version


def test_below_its_feature_level_all_works_and_nothing_is_recorded(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(system, "FEATURE_LEVEL", 5)
    monkeypatch.setattr(initialise, "FEATURE_LEVEL", 5)
    cluster = make_cluster(hosts=1)
    cluster.fairway("network", "create", "plain")
    cluster.fairway("prune")
    assert "nothing is recorded yet" in cluster.fairway("audit", ok=False).stderr
    refused = cluster.fairway(
        "webhook", "create", "siem", "--url", "https://siem.invalid", "--event", "audit", ok=False
    )
    assert "needs feature level 6" in refused.stderr
    assert not len(cluster.store.table(AuditRecord))
