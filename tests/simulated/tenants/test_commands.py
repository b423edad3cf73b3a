"""`fairway tenant`, and the other commands where there are tenants."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from daemon.node.ids import new_id
from daemon.operations.join import initialise
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.accounts_pb2 import Account
from proto.http_pb2 import Certificate
from raft.schema import kind_of_message
from tests.simulated.access.accounts import add_account, grant, put
from tests.simulated.access.images import refusal
from tests.simulated.tenants.teams import app, entry_refusals, refused, tasks_of, team
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.kernel import system

DATA = app("volumes: ['data:/data']", top="volumes: {data: {}}")


def test_grants_are_added_shown_and_removed(cluster: Cluster) -> None:
    red = team(cluster, "red", "--domain", "*.Red.Example.", "--tasks", "3", "--max-priority", "5", "--disk", "1g")
    cluster.fairway("tenant", "create", "blue", "--port-range", "9000-9099", "--address", "192.0.2.8/29")
    cluster.fairway("tenant", "update", "red", "--domain", "red.test", "--max-priority", "0", "--disk", "none")
    cluster.fairway("tenant", "update", "red", "--remove", "domain=RED.example", "--volumes", "0")
    red.deploy(app())
    shown = red.json("tenant", "show")
    assert (shown["tenant"]["domains"], shown["tenant"]["priority_max"]) == (["red.test"], 0)
    assert [shown["tenant"]["quota"][name] for name in ("tasks", "disk_bytes", "volumes")] == [3, None, 0]
    assert ["TASKS", "1", "3"] in [line.split() for line in red.fairway("tenant", "show").stdout.splitlines()]
    assert red.fairway("tenant", "ls", "-q").stdout == red.fairway("quota", "ls", "-q").stdout == "red\n"
    assert "blue" not in refusal(red, "tenant", "show", "blu")
    assert "lacks the right 'admin'" in refusal(red, "tenant", "update", "red", "--tasks", "9")
    for arguments, words in (
        ("create red", "there is a tenant red already"),
        ("create default", "cannot be isolated"),
        ("create Bad/Name", "cannot be the name of a tenant"),
        ("create green --domain a.red.test", "overlaps red.test of tenant red"),
        ("create green --domain test", "overlaps red.test of tenant red"),
        ("create green --port-range 8000-9000", "overlaps 9000-9099 of tenant blue"),
        ("create green --address 192.0.2.0/24", "overlaps 192.0.2.8/29 of tenant blue"),
        ("create green --port-range 9-1", "not a port or a range"),
        ("create green --hosts pool", "KEY == VALUE"),
        ("create green --exclusive-hosts", "needs --hosts"),
        ("update red", "no change is given"),
        ("update red --remove domain=other.test", "has no domain other.test"),
        ("update red --remove tasks=3", "--remove tasks"),
        ("update default --domain a.test", "only an isolated tenant takes --domain"),
        ("rm default", "cannot be removed"),
    ):
        assert words in cluster.fairway("tenant", *arguments.split(), ok=False).stderr
    cluster.fairway("tenant", "create", "green", "--dry-run")
    assert cluster.fairway("tenant", "ls", "-q").stdout.split() == ["blue", "default", "red"]


def test_a_removed_tenant_leaves_nothing_to_the_next_of_its_name(cluster: Cluster) -> None:
    red = team(cluster, "red")
    red.fairway("secret", "create", "key", "-", stdin="hunter2")
    red.fairway("network", "create", "backbone")
    cluster.fairway("allow", "privileged", "--tenant", "red")
    red.deploy(DATA)
    assert "still has apps (shop)" in cluster.fairway("tenant", "rm", "red", ok=False).stderr
    red.fairway("rm", "shop")
    cluster.wait_stored(lambda: not len(cluster.store.table(objects.App)), "the app is gone")
    assert "still has volumes (shop/data)" in cluster.fairway("tenant", "rm", "red", ok=False).stderr
    red.fairway("volume", "rm", "shop/data")
    cluster.poll(lambda: not cluster.json("volume", "ls", "--tenant", "red"), "its volume is gone")
    put(cluster, Certificate(meta={"id": new_id(), "name": "red.example", "tenant": "red"}, not_after_unix_ms=1 << 50))
    assert "secrets and configs: 1" in cluster.fairway("tenant", "rm", "red").stdout
    assert not len(cluster.store.table(Certificate))
    cluster.fairway("tenant", "create", "red")
    for kind in ("secret", "image", "network", "trash"):
        assert cluster.json(kind, "ls", "--tenant", "red") == []
    assert cluster.json("allow", "ls") == []
    assert not cluster.store.table(objects.Lease).by("kind", objects.Lease.KIND_NETWORK_ORDINAL)
    assert not cluster.store.get(Account, red.account_id).grants
    assert "lacks the right" in refusal(red, "ls", "--tenant", "red")


def test_an_adopted_tenant_keeps_what_it_uses(cluster: Cluster) -> None:
    cluster.load_image("web:1")
    cluster.fairway("quota", "set", "old", "--tasks", "5")
    cluster.fairway("allow", "host-ipc")
    text = app("ipc: host, cap_add: [NET_ADMIN], ports: ['8080:8000'], x-fairway: {priority: 7}")
    cluster.deploy(text, "--tenant", "old")
    assert "uses 8080" in cluster.fairway("tenant", "create", "new", "--port-range", "8000-8999", ok=False).stderr
    (before,) = tasks_of(cluster, "old")
    planned = cluster.fairway("tenant", "create", "old", "--dry-run").stdout
    assert cluster.fairway("ls", "-q").stdout == "shop\n"
    told = cluster.fairway("tenant", "create", "old").stdout
    assert told.splitlines()[1:] == planned.splitlines()[1:]
    assert all(words in told for words in ("--port-range 8080", "--max-priority 7", "2 permissions"))
    cluster.deploy(text, "--tenant", "old")
    assert [task.meta.id for task in tasks_of(cluster, "old")] == [before.meta.id]
    cluster.fairway("restart", "shop/web", "--tenant", "old")
    assert cluster.json("tenant", "show", "old")["tenant"]["quota"]["tasks"] == 5
    developer = add_account(cluster, "dev", grant("developer", "old"))
    assert "may not enter shop/web.1" in entry_refusals(developer, "web")["Exec"]


def test_an_admin_tells_two_apps_of_one_name_apart(cluster: Cluster) -> None:
    red, blue = team(cluster, "red"), team(cluster, "blue")
    red.deploy(DATA)
    blue.deploy(DATA.replace("web:", "api:", 1))
    listed = cluster.fairway("ls")
    assert "shop" not in listed.stdout
    assert "2 more apps in other tenants" in listed.stderr
    for command in ("ls", "ps", "service ls", "volume ls", "network ls", "image ls"):
        lines = cluster.fairway(*command.split(), "-A").stdout.splitlines()
        assert [line.split()[0] for line in lines] == ["TENANT", "blue", "red"], command
        assert "blue" not in red.fairway(*command.split(), "-A").stdout
    assert [line.split()[3] for line in cluster.fairway("volume", "ls", "-A").stdout.splitlines()[1:]] == ["api", "web"]
    assert cluster.fairway("ls", "-A", "-q", ok=False).returncode == 2
    assert len(cluster.json("ps", "--node", "host-1")) == cluster.json("status")["task_running_count"] == 2
    assert cluster.json("node", "show", "host-1", "--tenant", "red")["task_count"] == 2
    assert "shop/data (tenant red)" in cluster.fairway("df", "-v").stdout
    assert "shop/web (tenant red)" in cluster.fairway("rebalance", "shop/web", "--dry-run", "--tenant", "red").stdout
    assert "only with --tenant" in cluster.fairway("why", "shop/web", ok=False).stderr
    assert "`fairway --tenant red ps`" in cluster.fairway("why", "none", "--tenant", "red", ok=False).stderr
    assert cluster.fairway("__complete", "TENANT").stdout.split() == ["blue", "default", "red"]
    assert cluster.fairway("--tenant", "blue", "__complete", "APP/SERVICE").stdout == "shop/api\n"
    drained = cluster.fairway("node", "drain", "host-1")
    assert "shop/api (tenant blue)" in drained.stdout
    assert "`fairway --tenant red why shop/web`" in cluster.fairway("doctor", ok=False).stdout
    cluster.fairway("node", "activate", "host-1")


VIEW = (
    "ls, ps, status, node ls, node show host-1, why web, show web, logs web, events, inspect shop/web, service ls,"
    "service history web, volume ls, volume pools, volume why data, network ls, image ls, secret ls, config ls,"
    "registry ls, route ls, net policy ls, allow ls, quota ls, tenant show, stats --no-stream"
)
DEPLOY = "scale web=1, restart web, service rollback web, plan FILE, deploy FILE, down FILE"


@pytest.mark.parametrize("scope", [("red",), ("red", "shop")])
def test_daily_commands_need_no_more_than_their_role(cluster: Cluster, scope: tuple[str, ...]) -> None:
    developer = team(cluster, "red")
    deployer, viewer = (add_account(cluster, role, grant(role, *scope)) for role in ("deployer", "viewer"))
    deployer.deploy(DATA)
    file = str(cluster.folder / "compose.yaml")
    for who, commands in ((viewer, VIEW), (developer, "run --detach web -- true"), (deployer, DEPLOY)):
        for command in commands.split(","):
            cluster.fairway("--context", who.name, *(file if word == "FILE" else word for word in command.split()))


def test_a_grant_for_one_app_uses_only_what_it_names(cluster: Cluster) -> None:
    developer = team(cluster, "red")
    for name in ("mine", "theirs"):
        developer.fairway("secret", "create", name, "-", stdin="hunter2")
    developer.fairway("volume", "create", "archive")
    developer.fairway("network", "create", "backbone")
    ci = add_account(cluster, "ci", grant("deployer", "red", "shop", uses=("secret/mine",)))

    def with_secret(name: str, more: str = "") -> str:
        return app(f"secrets: [{name}], {more}", top=f"secrets: {{{name}: {{external: true}}}}")

    ci.deploy(with_secret("mine"))
    assert "--app shop --use secret/theirs`" in refused(ci, with_secret("theirs"))
    assert "--use volume/archive" in refused(
        ci, app("volumes: ['archive:/a']", top="volumes: {archive: {external: true}}")
    )
    assert "--use network/backbone" in refused(
        ci, app("networks: [backbone]", top="networks: {backbone: {external: true}}")
    )
    assert "archive" not in refused(ci, app("volumes: ['x:/a']", top="volumes: {x: {external: true}}"))

    theirs = next(each for each in cluster.store.table(objects.TaskFile) if each.meta.name == "theirs")
    request = control.DeployAppRequest(
        app=control.AppSpec(name="shop", services={"web": cluster.service("shop/web").spec})
    )
    request.app.services["web"].container.files[0].file_id = theirs.meta.id
    cluster.call(ci.control().DeployApp, request)
    assert cluster.service("shop/web").spec.container.files[0].file_id != theirs.meta.id

    developer.deploy(with_secret("theirs"))
    ci.deploy(with_secret("theirs", "environment: {ROUND: 2}"))


def test_a_tenant_is_refused_while_a_host_runs_an_older_build(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    first = initialise._first_transaction
    monkeypatch.setattr(
        initialise,
        "_first_transaction",
        lambda cluster, node, others, *more: first(
            cluster, node, [each for each in others if kind_of_message(type(each)).level <= 5], *more
        ),
    )
    for module in (system, initialise):
        monkeypatch.setattr(module, "FEATURE_LEVEL", 5)
    cluster = make_cluster(hosts=1)
    cluster.fairway("quota", "set", "old", "--tasks", "1")
    for command in ("ls --tenant old", "allow privileged --tenant old", "tenant create red", "quota set old --disk 1g"):
        assert "need feature level 6" in cluster.fairway(*command.split(), ok=False).stderr
    assert cluster.fairway("quota", "show", "old").stdout.startswith("Tenant old")
