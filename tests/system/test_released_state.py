"""What an earlier release has stored opens whole in this one, its tasks run on, and its client and hosts still work."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from copy import deepcopy
from typing import Any

import pytest

from daemon.leader.volume_leases import RESTART_LEASE_MS
from proto.rules.levels import FEATURE_LEVEL
from tests.system.backups import PASSPHRASE, join
from tests.system.cluster import run_in_task, steady_load
from tests.system.releases import COMMITS, COPIED, Released, released
from tests.system.versions import let_lead, rows

pytestmark = pytest.mark.lab

APP = """
name: site
services:
  web:
    image: static-web:1
    ports: ["8080:8000"]
    environment: {COLOUR: a-blue-marker}
    volumes: ["data:/data"]
    secrets: [password]
    configs: [{source: settings, target: /settings}]
    stop_grace_period: 1s
    deploy: {replicas: 2, labels: {tier: front}}
    x-fairway: {disruption_budget: {max_unavailable: 1}}
  nightly:
    image: static-web:1
    command: "true"
    deploy: {mode: replicated-job}
    x-fairway: {schedule: {cron: "0 3 * * *"}}
volumes: {data: {}}
secrets: {password: {external: true}}
configs: {settings: {external: true}}
"""
WEB = """
name: site
services:
  web:
    image: static-web:1
    init: true
    ports: ["8080:8000"]
    environment: {{LEADER: {leader}}}
    deploy: {{mode: global, update_config: {{parallelism: 0}}}}
"""
ROUTED = """
name: shop
services:
  front:
    image: static-web:1
    init: true
    volumes: ["files:/files", "cache:/cache"]
    x-fairway: {http: {port: 8000, routes: [{hosts: shop.test, tls: cluster}]}}
volumes:
  files: {driver: image, x-fairway: {size: 300m, filesystem: btrfs}}
  cache: {driver: memory, driver_opts: {size: 8m}}
"""
MESHED = """
name: shop
services:
  front:
    image: static-web:1
    init: true
    deploy: {mode: global}
    x-fairway: {http: {port: 8000, mesh: true, routes: [{path: /}]}}
"""
MARKER = "a-blue-marker"  # as in APP
TABLES = ("apps", "services", "volumes", "networks", "task_files", "tenants", "leases")
TABLES_SINCE_0_3 = ("certificates", "maintenances", "schedules", "webhooks")
FIRST_VERSIONS = ["0.1.0", pytest.param("0.2.0", marks=pytest.mark.release)]
VERSIONS_SINCE_0_3 = [each for each in COMMITS if each not in ("0.1.0", "0.2.0")]
LAST_WITHOUT_LEASE_EXTENSION = "0.3.0"
LAST_WITHOUT_ACCOUNTS = "0.4.0"
NEED_LEVEL_6 = (
    "auth token create ci --role viewer",
    "auth invite anna --role viewer",
    "auth revoke admin",
    "auth rotate-ca",
    "auth rotate-key",
    "tenant create shop",
    "rm site --tenant shop",
)


def since_0_3(by_default: str) -> list[object]:
    return [pytest.param(each, marks=() if each == by_default else pytest.mark.release) for each in VERSIONS_SINCE_0_3]


@pytest.fixture
def one_host(version: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Released]:
    with released(version, 1, tmp_path_factory) as cluster:
        cluster.load_image("static-web")
        yield cluster


@pytest.fixture
def three_hosts(version: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Released]:
    with released(version, 3, tmp_path_factory) as cluster:
        cluster.load_image("static-web")
        yield cluster


def deploy_by_old_client(cluster: Released, text: str) -> str:
    """Returns the file's path."""
    path = cluster.folder / f"{text.split()[1]}.yaml"
    path.write_text(text)
    cluster.old_client("deploy", str(path))
    return str(path)


def without_variables(stored: dict[str, list[str]]) -> dict[str, list[Any]]:
    """Parses the rows, and leaves out what the encryption of variables changes in a service that has some."""
    parsed = {table: list(map(json.loads, texts)) for table, texts in stored.items()}
    for service in parsed["services"]:
        if variables := (container := service["spec"]["container"]).get("environment"):
            container.update(environment=sorted(variables), sealed_environment="")
            service["meta"].update(version=0, updated_unix_ms=0)
    return parsed


def check_upgrade_keeps_state(cluster: Released, tables: tuple[str, ...]) -> None:
    """Deploys APP, upgrades, and goes on with the old client."""

    def stored() -> dict[str, list[str]]:
        """Returns the first reading in which each row has its text, which follows a change with a delay."""
        query, found = "select coalesce(json(text), 'pending') from {} order by id", dict[str, list[str]]()

        def is_complete() -> bool:
            found.update({table: rows(cluster, "host-1", query.format(table)).splitlines() for table in tables})
            return all(each and "pending" not in each for each in found.values())

        cluster.wait(is_complete, "each row has its text")
        return found

    cluster.fairway("secret", "create", "password", "-", text_in="hush")
    cluster.fairway("config", "create", "settings", "-", text_in="plain")
    file = deploy_by_old_client(cluster, APP)
    run_in_task(cluster, "site/web", "sh", "-c", "echo kept > /data/file")
    before, running, web = stored(), cluster.running(), cluster.running("site/web")
    assert len(web) == 2

    cluster.upgrade_all()
    cluster.wait(lambda: cluster.json("status")["cluster"].get("variables_encrypted"), "the variables are encrypted")
    assert without_variables(stored()) == without_variables(before)
    assert cluster.json("inspect", "site/web")[0]["spec"]["container"]["environment"] == {"COLOUR": MARKER}
    search = ["grep", "-rlaF", MARKER, "/var/lib/fairway"]
    cluster.wait(lambda: not cluster.lab.run_in("host-1", search, check=False).stdout, "no file has the value")
    assert cluster.running() == running
    kept = run_in_task(cluster, "site/web", "cat", "/data/file", "/run/secrets/password", "/settings")
    assert kept.split() == ["kept", "hushplain"]
    assert "services: 2 unchanged" in cluster.fairway("plan", file).stdout

    cluster.old_client("deploy", file)
    cluster.old_client("scale", "web=3")
    cluster.wait(lambda: cluster.ready("web", 3, "host-1"), "the third task runs")
    assert len(cluster.old_json("ps", "web")) == 3
    assert "kept" in cluster.old_client("exec", "site/web", "--", "cat", "/data/file")
    assert cluster.running("web") > web

    cluster.fairway("scale", "web=0")
    cluster.wait(lambda: not cluster.running("web"), "its tasks have stopped")
    pool = cluster.lab.paths.host_state("host-1") / "fairway/volumes"
    (pool / cluster.volumes()["site/data"]["meta"]["id"]).rename(pool.parent / "elsewhere")
    cluster.fairway("scale", "web=1")
    cluster.wait(lambda: "its data are missing" in cluster.fairway("ps", "web").stdout, "no empty volume replaces it")


@contextlib.contextmanager
def checking_access(cluster: Released) -> Iterator[None]:
    """Around an upgrade of one host: its admin's context with either client, what it holds, and its backup."""

    def listed() -> list[object]:
        images = [(each["meta"]["tenant"], each["meta"]["name"], each["manifest_digest"]) for each in ls("image")]
        quotas = [(each["tenant"], each["quota"]) for each in ls("quota")]
        return [cluster.fairway("route", "ca").stdout, images, quotas, ls("webhook")]

    def ls(kind: str) -> list[dict[str, Any]]:
        return cluster.old_json(kind, "ls")

    cluster.give_laptop_the_first_context()
    cluster.old_client("quota", "set", "default", "--tasks", "50")
    cluster.old_client("quota", "set", "team-a", "--cpu", "2")
    (passphrase := cluster.folder / "passphrase").write_text(PASSPHRASE)
    backup = (str(cluster.folder / "old.backup"), "--passphrase-file", str(passphrase))
    cluster.old_client("backup", "create", *backup)
    commands = ("status", "ls", "logs shop", "events", "quota ls", "image ls", "context ls")
    for command in (*commands, "token create --role worker"):
        assert not cluster.on_laptop(*command.split()).stderr.count("warning")
    before = listed()

    yield

    assert listed() == before
    assert json.loads(cluster.on_laptop("auth", "whoami", "-o", "json").stdout)["actor"] == "operator/admin"
    assert "shop" in cluster.on_laptop("ls", "--tenant", "default").stdout
    invitation = cluster.on_laptop("auth", "invite", "anna", "--role", "viewer", "-q").stdout.strip()
    cluster.on_laptop("auth", "accept", invitation, "--name", "anna")
    cluster.on_laptop("context", "add", "shell", "ssh://root@host-1")
    assert "shell" in cluster.on_laptop("context", "ls", old=True).stdout
    cluster.on_laptop("token", "create", old=True)
    assert "shop" in cluster.on_laptop("ls", "--context", "anna", old=True).stdout
    assert "lacks the right" in cluster.on_laptop("rm", "shop", "--context", "anna", old=True, check=False).stderr

    cluster.lab.kill("host-1")
    fresh = cluster.lab.add_host()
    cluster.wait(lambda: bool(cluster.fairway("status", host=fresh)), "the fresh host's daemon answers")
    cluster.fairway("restore", *backup, "--yes", "--name", "host-1", host=fresh)
    cluster.wait(lambda: cluster.json("status", host=fresh)["cluster"]["feature_level"] == FEATURE_LEVEL, "it rises")
    cluster.on_laptop("context", "update", "first", "--add-address", f"{cluster.lab.address(fresh)}:7443")
    assert cluster.on_laptop("route", "ca").stdout == before[0]
    assert "shop" in cluster.on_laptop("ls", "--tenant", "default").stdout


@pytest.mark.parametrize("version", FIRST_VERSIONS)
def test_state_and_client_of_a_release_work_after_an_upgrade(one_host: Released) -> None:
    check_upgrade_keeps_state(one_host, TABLES)


@pytest.mark.parametrize("version", since_0_3(by_default="0.3.0"))
def test_volume_drivers_routes_and_maintenance_of_a_release_work_after_an_upgrade(
    one_host: Released, version: str
) -> None:
    cluster = one_host
    file = deploy_by_old_client(cluster, ROUTED)
    run_in_task(cluster, "shop/front", "sh", "-c", "echo first | tee /files/a > /cache/a; sync")
    cluster.fairway("volume", "snapshot", "shop/files", "before")
    run_in_task(cluster, "shop/front", "sh", "-c", "echo second > /files/a")
    cluster.fairway("maintenance", "run", "--hosts", "host-1", "--no-drain", "--command", "echo patched")
    cluster.fairway(
        "maintenance", "schedule", "set", "monthly", "--window", "last Sunday 02:00-05:00", "--command", "true"
    )
    cluster.fairway("webhook", "create", "team", "--url", "http://127.0.0.1:9/", "--event", "network")
    (authority := cluster.folder / "ca.pem").write_text(cluster.fairway("route", "ca").stdout)
    request = ["curl", "-sSf", "--noproxy", "*", "--cacert", str(authority), "https://shop.test/"]
    request += ["--connect-to", f"::{cluster.lab.address('host-1')}:"]
    client = cluster.lab.client()
    cluster.wait(lambda: bool(cluster.lab.run_in(client, request)), "the route is served")

    with checking_access(cluster) if version == LAST_WITHOUT_ACCOUNTS else contextlib.nullcontext():
        check_upgrade_keeps_state(cluster, TABLES + TABLES_SINCE_0_3)
        cluster.lab.run_in(client, request)
        check_routed_app(cluster, file)


def check_routed_app(cluster: Released, file: str) -> None:
    assert "services: 1 unchanged" in cluster.fairway("plan", file).stdout
    assert run_in_task(cluster, "shop/front", "cat", "/files/a", "/cache/a").split() == ["second", "first"]
    assert "shop.test" in cluster.old_client("route", "ls")
    assert "host-1 | patched" in cluster.old_client("maintenance", "logs")
    assert [each["meta"]["name"] for each in cluster.old_json("maintenance", "schedule", "ls")] == ["monthly"]
    cluster.fairway("scale", "shop/front=0")
    cluster.wait(lambda: bool(cluster.fairway("volume", "export", "shop/files", "/dev/null")), "no task uses it")
    cluster.old_client("volume", "restore", "shop/files", "before")
    cluster.fairway("scale", "shop/front=1")
    cluster.wait(lambda: cluster.ready("shop/front", 1, "host-1"), "a task of this version mounts the volume")
    assert run_in_task(cluster, "shop/front", "cat", "/files/a") == "first\n"


def check_mixed_hosts(cluster: Released) -> None:
    """Upgrades one host. Deploys, exec and logs work through either version while the other one leads."""
    old, new = "host-1", "host-2"
    cluster.deploy(WEB.format(leader="first"))
    cluster.wait_served("web", 8000)
    cluster.lab.client()
    with steady_load(cluster, f"http://{cluster.lab.address(new)}:8080/", rate=50) as finish:
        cluster.upgrade(new)
        for leader, asked in ((new, old), (old, new)):
            # The release refuses until the restarted host is connected to the leader again.
            cluster.wait(lambda leader=leader: cluster.leader() == leader or let_lead(cluster, leader), "it leads")
            cluster.deploy(WEB.format(leader=leader), host=asked)
            for name in {task["meta"]["name"] for task in cluster.tasks("web")}:
                said = cluster.fairway("exec", name, "--", "sh", "-c", "echo $LEADER", host=asked)
                assert said.stdout.strip() == leader
            cluster.fairway("logs", "web", host=asked)
        result = finish()
    assert result["failed"] == 0, result["reasons"]


def check_one_old_host(cluster: Released) -> None:
    """Whoever leads and whoever is asked, what needs all hosts is refused with the reason, and the rest works."""
    old, new = "host-1", "host-2"
    cluster.upgrade("host-3")
    cluster.give_laptop_the_first_context()
    unclear = []
    for leader in (old, new):
        cluster.wait(lambda leader=leader: cluster.leader() == leader or let_lead(cluster, leader), "it leads")
        for asked in (old, new):
            for command in NEED_LEVEL_6:
                said = cluster.refused(*command.split(), host=asked)
                if "upgrade" not in said.lower():
                    unclear.append(f"{leader} leads, {asked} is asked, {command}: {said}")
        assert "works now" in cluster.fairway("context", "create", host=new).stderr
        for old_client in (False, True):
            cluster.on_laptop("token", "create", old=old_client)
        if leader == old:  # which must understand what a new voter relays
            token = cluster.fairway("token", "create", "--role", "worker", "-q").stdout.strip()
            join(cluster, cluster.lab.add_host(), cluster.lab.address(new), token)
            cluster.wait_steady()
    assert not unclear, "".join(unclear)


@pytest.mark.release
@pytest.mark.parametrize("version", FIRST_VERSIONS)
def test_hosts_of_a_release_and_of_this_version_work_together_whoever_leads(three_hosts: Released) -> None:
    check_mixed_hosts(three_hosts)


@pytest.mark.parametrize("version", since_0_3(by_default="0.8.0"))
def test_a_volume_with_a_copy_keeps_its_task_and_data_through_a_rolling_upgrade(
    three_hosts: Released, version: str
) -> None:
    cluster = three_hosts
    volume = deepcopy(COPIED)
    if version == LAST_WITHOUT_LEASE_EXTENSION:  # its tasks outlast only a restart that is shorter than their lease
        volume["x-fairway"]["lease"] = f"{RESTART_LEASE_MS}ms"
    cluster.app("db", {"data": volume}, image="static-web:1")
    cluster.sh("db", "echo old > /data/file; sync")
    cluster.wait(lambda: cluster.copied("db/data"), "it has a copy")
    task = cluster.running("db/s")

    check_mixed_hosts(cluster)
    if version == LAST_WITHOUT_ACCOUNTS:
        check_one_old_host(cluster)
    cluster.upgrade_all()
    if version == LAST_WITHOUT_ACCOUNTS:
        cluster.wait(lambda: bool(cluster.on_laptop("auth", "rotate-ca", "--stolen")), "the CA and key are replaced")
        cluster.on_laptop("token", "create", old=True)
    assert cluster.running("db/s") == task
    cluster.sh("db", "echo new >> /data/file")
    copy = cluster.node_names()[cluster.volumes()["db/data"]["copies"][0]["node_id"]]
    cluster.old_client("volume", "move", "db/data", copy)
    cluster.wait(lambda: cluster.ready("db/s", 1, "host-1"), "it runs again")
    assert cluster.home("db/data") == copy
    assert cluster.sh("db", "cat /data/file").split() == ["old", "new"]


@pytest.mark.release
@pytest.mark.parametrize("version", ["0.5.0"])
def test_a_route_into_the_mesh_fails_no_request_in_an_upgrade_and_metrics_begin(three_hosts: Released) -> None:
    cluster = three_hosts
    deploy_by_old_client(cluster, MESHED)
    url, client = f"http://{cluster.lab.address('host-2')}/", cluster.lab.client()
    curl = ["curl", "-sSf", "--noproxy", "*"]
    cluster.wait(lambda: bool(cluster.lab.run_in(client, [*curl, *[url] * 9, "--fail-early"])), "the route is served")
    running = cluster.running()
    with steady_load(cluster, url, rate=50) as finish:
        cluster.upgrade_all()
        (authority := cluster.folder / "ca.pem").write_text(cluster.fairway("metrics", "--print", "ca").stdout)
        token = cluster.fairway("auth", "token", "create", "scraper", "--role", "viewer", "-q").stdout.strip()
        for host in cluster.lab.hosts():
            scrape = [
                *curl,
                "--cacert",
                str(authority),
                "--oauth2-bearer",
                token,
                "https://metrics.fairway:7446/metrics",
            ]
            scrape += ["--connect-to", f"::{cluster.lab.address(host)}:"]
            cluster.wait(lambda s=scrape: "fairway_task_cpu" in cluster.lab.run_in(client, s).stdout, "it has metrics")
        result = finish()
    assert result["failed"] == 0, result["reasons"]
    assert cluster.running() == running
