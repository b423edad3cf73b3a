"""A cluster that is restored for practice, beside its original and on the same network."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from connection.failure import EXIT_USAGE
from daemon.network.ingress.certificates import acme_client
from daemon.network.ingress.certificates.controller import CertificateController
from daemon.node.config.sections import BackupConfig, JoinConfig
from daemon.node.errors import Refused
from daemon.node.identity.authority import cluster_of
from daemon.server.local import disaster
from proto import objects_pb2 as objects
from proto.http_pb2 import Certificate
from proto.maintenance_pb2 import Maintenance, MaintenanceSchedule
from proto.regions_pb2 import Region
from spec.rehearsal import HELD_BACK
from tests.simulated.access.accounts import add_account, grant
from tests.simulated.access.examples import stop_at_the_hosts
from tests.simulated.backups import access, add_target
from tests.simulated.data_backups.app import deployed, read, refused, write
from tests.simulated.receivers import Receivers, create
from tests.simulated.stretched import NAT, form, new_host
from tests.simulated.trash.app import entries, load, wait_entries
from tests.simulated.volumes import Data, compose, image
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.regions import World

IP, SERVICE_IP, NAME = "198.18.9.9", "198.18.9.10", "app.example.test."
END = ("restore", "--end-rehearsal", "--yes")


@pytest.fixture
def world(make_world: Callable[..., World]) -> World:
    return make_world(prod=1)


def spare(world: World, name: str = "drill", **settings: Any) -> Cluster:
    """Adds a host that belongs to no cluster."""
    original = world["prod"]
    (folder := original.folder.with_name(name)).mkdir()
    drill = world.clusters[name] = Cluster(world.simulation, folder, original.log, world.links, name)
    drill.new_host(**settings)
    drill.sleep(1)
    return drill


def rehearse(world: World, name: str = "drill", **settings: Any) -> Cluster:
    """Restores the present state of `prod` on a new host."""
    original = world["prod"]
    add_target(original, name)
    original.fairway("backup", "cluster", "--to", name)
    drill = spare(world, name, **settings)
    drill.fairway("restore", *access(drill, name), "--yes", "--rehearsal")
    drill.wait_steady()
    return drill


@pytest.mark.parametrize("second", [["--rehearsal"], []], ids=["rehearsal", "recovery"])
@pytest.mark.parametrize("volume", [{}, image("btrfs")], ids=["folder", "btrfs"])
def test_the_data_of_a_rehearsal_count_in_no_later_cluster(world: World, second: list[str], volume: Any) -> None:
    prod = world["prod"]
    add_target(prod)
    deployed(prod, volume=volume)
    write(prod, rows="real")
    prod.fairway("volume", "backup", "db/data")
    drill = rehearse(world)
    drill.fairway("volume", "restore", "--all")
    drill.wait_serving("db/s", 1)
    write(drill, rows="practice")
    drill.fairway("leave", "--force")
    drill.forget_history()
    if not second:
        prod.hosts[0].cut_power()
    drill.fairway("restore", *access(drill, "drill"), "--yes", *second)
    drill.sleep(20)
    if not second:
        drill.fairway("node", "rm", "--force", prod.hosts[0].name)
    assert "Restored db/data" in drill.fairway("volume", "restore", "--all").stdout
    drill.wait_serving("db/s", 1)
    assert read(drill, "rows") == "real"
    assert "were set aside, and stay in the trash" in drill.fairway("doctor", ok=False).stdout


def test_a_restore_of_an_earlier_state_advises_the_data_of_that_time(world: World) -> None:
    prod = world["prod"]
    add_target(prod)
    deployed(prod)
    write(prod, rows="good")
    prod.fairway("volume", "backup", "db/data")
    prod.fairway("backup", "cluster", "--to", "offsite")
    prod.sleep(600)
    write(prod, rows="mishap")
    prod.fairway("volume", "backup", "db/data")
    drill = spare(world)
    said = drill.fairway("restore", *access(drill, "offsite"), "--yes", "--rehearsal", "--at", "5m").stdout
    drill.wait_steady()
    drill.sleep(600)
    drill.fairway(*re.search("`fairway (volume restore --all --at [^`]+)`", said)[1].split())
    drill.wait_serving("db/s", 1)
    assert read(drill, "rows") == "good"


def test_a_rehearsal_says_so_restores_data_and_ends_on_request(world: World) -> None:
    prod = world["prod"]
    add_target(prod)
    first = deployed(prod).records()[0]
    prod.fairway("volume", "backup", "db/data")
    drill = rehearse(world)
    assert "Rehearsal:" in drill.fairway("status").stdout and "Rehearsal:" not in prod.fairway("status").stdout
    assert "Restored db/data" in drill.fairway("volume", "restore", "--all").stdout
    drill.wait_serving("db/s", 1)
    assert Data(drill, "db/data").records()[0] == first
    assert "this cluster is a rehearsal" in drill.fairway("doctor").stdout
    assert [each["name"] for each in drill.json("context", "ls")] == ["prod-rehearsal"]

    assert "is not a rehearsal" in refused(prod, *END)
    assert add_account(drill, "anna", grant("admin", "default")).fairway(*END, ok=False).returncode == 1
    assert drill.fairway(*END, "--rehearsal", ok=False).returncode == EXIT_USAGE
    assert drill.fairway(*END[:2], ok=False).returncode == EXIT_USAGE, "nobody agreed"
    assert "must be off" in drill.fairway(*END[:2], "--plan").stdout
    assert cluster_of(drill.store).rehearsal
    drill.fairway(*END)
    assert "ehearsal" not in drill.fairway("status").stdout + drill.fairway("doctor").stdout


def test_each_restore_begins_a_history_and_a_plain_one_is_no_rehearsal(world: World, passphrase: str) -> None:
    create(world["prod"], "team")
    drill, path = rehearse(world), str(world["prod"].folder / "backup")
    drill.fairway("backup", "create", path, "--passphrase-file", passphrase)
    (first,) = cluster_of(drill.store).histories
    assert not cluster_of(world["prod"].store).histories
    drill.hosts[0].cut_power()
    fresh = drill.new_host()
    drill.sleep(1)
    restore = ("restore", path, "--passphrase-file", passphrase)
    assert "is a rehearsal" in drill.fairway(*restore, "--rehearsal", "--plan", host=fresh).stdout
    assert "rehearsal" not in drill.fairway(*restore, "--yes", host=fresh).stdout.replace(str(drill.folder), "")
    cluster = drill.json("status", host=fresh)["cluster"]
    assert not cluster["rehearsal"] and cluster["histories"][0] == first and len({*cluster["histories"]}) == 2
    assert HELD_BACK not in drill.fairway("webhook", "ls", host=fresh).stdout


def test_a_daemon_that_would_ignore_the_option_restores_nothing(
    one: Cluster, passphrase: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    received = disaster._receive_backup

    async def without_the_field(*arguments: Any) -> Any:
        request = await received(*arguments)
        request.ClearField("rehearsal")
        return request

    monkeypatch.setattr(disaster, "_receive_backup", without_the_field)
    backup = (str(one.folder / "backup"), "--passphrase-file", passphrase)
    one.fairway("backup", "create", *backup)
    fresh = one.new_host()
    one.sleep(1)
    done = one.fairway("restore", *backup, "--rehearsal", "--yes", host=fresh, ok=False)
    assert "too old for --rehearsal" in done.stderr and fresh.daemon.parts is None
    fresh.cut_power()


def test_it_never_reaches_for_the_hosts_of_the_original(
    make_world: Callable[..., World], monkeypatch: pytest.MonkeyPatch
) -> None:
    world = make_world(prod=3)
    world["prod"].load_image()
    world["prod"].deploy(compose("web", {}, scale=3), "--settle", "0s")
    pairs, passes = set(), world.links.passes

    def noted(source: Any, target: Any) -> bool:
        pairs.add(frozenset(each.name.partition("-")[0] for each in (source, target)))
        return passes(source, target)

    monkeypatch.setattr(world.links, "passes", noted)
    drill = rehearse(world, join=JoinConfig(announce=True))
    drill.wait_serving("web/s", 3)
    drill.sleep(15)
    assert frozenset({"prod"}) in pairs and frozenset({"prod", "drill"}) not in pairs
    assert not world.links.announced, "hosts with a token of the original would join it"
    drill.fairway(*END)
    drill.wait(lambda: world.links.announced, "it is announced")


def test_further_hosts_join_it_and_take_copies_of_a_restored_volume(make_world: Callable[..., World]) -> None:
    world = make_world(prod=3)
    add_target(prod := world["prod"])
    first = deployed(prod, volume=image("btrfs", copies=1)).records()[0]
    prod.fairway("volume", "backup", "db/data")
    drill = rehearse(world)
    token = drill.fairway("token", "create", "--role", "worker", "-q").stdout.strip()
    worker = drill.new_host()
    drill.sleep(1)
    drill.fairway("join", drill.hosts[0].address, "--token", token, host=worker)
    drill.wait_steady()
    assert "Restored db/data" in drill.fairway("volume", "restore", "--all").stdout
    drill.wait_stored(lambda: Data(drill, "db/data").copies, "it has a copy")
    assert Data(drill, "db/data").records()[0] == first


def test_it_does_not_inherit_the_public_address_of_the_host_that_it_stands_for(
    make_cluster: Callable[..., Cluster], passphrase: str
) -> None:
    cluster = make_cluster(hosts=0)
    (original,) = form(cluster, [("a", NAT)], [])
    backup = (str(cluster.folder / "backup"), "--passphrase-file", passphrase)
    cluster.fairway("backup", "create", *backup)
    original.cut_power()
    twin = new_host(cluster, "copy", NAT)
    same = ("--name", original.name, "--address", original.address)
    assert (
        original.site.outside_address
        not in cluster.json("restore", *backup, *same, "-y", "--rehearsal", host=twin)["address"]
    )
    cluster.poll(lambda: cluster.leader() is twin, "it leads")
    cluster.fairway("doctor", host=twin, ok=False)


def test_addresses_and_names_stay_with_the_original(world: World) -> None:
    prod, provider, hook = world["prod"], world.links.provider, ("--hook", "/usr/local/bin/hook")
    prod.load_image()
    prod.deploy(compose("web", {}, **{"x-fairway": {"floating_addresses": [SERVICE_IP]}}), "--settle", "0s")
    prod.fairway("net", "address", "create", "front", "--ip", IP, *hook)
    prod.fairway("net", "address", "create", "name", "--dns", NAME, *hook)
    prod.wait(lambda: len(provider.records) == 2, "both are published")
    drill = rehearse(world)
    (host,) = drill.hosts
    drill.sleep(15)
    assert {run.host for run in provider.runs} == {"prod-1"} and not host.kernel.floating
    assert drill.fairway("net", "address", "ls").stdout.count(HELD_BACK) == 2
    drill.fairway("doctor")
    world.go_dark("prod")
    drill.fairway(*END)
    drill.wait(lambda: provider.records == {IP: [host.name], NAME: [host.address]}, "it takes them over", 10)
    drill.wait(lambda: {*host.kernel.floating} == {IP, SERVICE_IP}, "it holds them", 10)
    assert HELD_BACK not in drill.fairway("net", "address", "ls").stdout


def test_no_webhook_hears_of_it(world: World, receivers: Receivers) -> None:
    prod = world["prod"]
    create(prod, "team")
    create(prod, "pulse", "heartbeat")
    create(prod, "log", "json", "--event", "all", "--event", "audit")
    drill = rehearse(world)
    world.go_dark("prod")
    receivers.tried_s.clear()
    drill.fairway("token", "create")
    create(drill, "late", "json", "--event", "all")
    tested = drill.fairway("alert", "test", ok=False)
    drill.sleep(70)
    assert not receivers.tried_s
    assert tested.returncode and HELD_BACK in tested.stdout + tested.stderr
    assert drill.fairway("webhook", "ls").stdout.count(HELD_BACK) >= 3
    drill.fairway("doctor")
    drill.fairway(*END)
    drill.fairway("node", "cordon", "drill-1")
    drill.wait(lambda: {"pulse", "log", "late"} <= receivers.tried_s.keys(), "they hear of the real cluster", 30)
    assert HELD_BACK not in drill.fairway("webhook", "ls").stdout


def test_it_orders_no_certificate(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    stop_at_the_hosts(monkeypatch)
    asked = []

    async def order(*arguments: Any) -> None:
        asked.append(arguments)
        raise Refused("the server is down")

    monkeypatch.setattr(acme_client, "order", order)
    monkeypatch.setattr(CertificateController, "_in_thread", lambda _, work: work())
    world["prod"].load_image()
    world["prod"].fairway("issuer", "create", "acme", "--directory", "https://acme.example/dir")
    drill = rehearse(world)
    routes = [{"hosts": f"{issuer}.test", "tls": issuer, "respond": 200} for issuer in ("acme", "cluster")]
    drill.deploy(compose("web", {}, scale=0, **{"x-fairway": {"http": {"port": 80, "routes": routes}}}), "--detach")
    drill.sleep(15)
    assert not asked and drill.store.table(Certificate).unique("name", "cluster.test").chain_pem
    assert HELD_BACK in " ".join(drill.fairway("route", "ls").stdout.split())
    assert HELD_BACK in refused(drill, "route", "retry", "acme.test")
    drill.fairway(*END)
    drill.wait(lambda: asked, "it orders", 5)


def test_schedules_start_nothing(world: World, passphrase: str, tmp_path: Path) -> None:
    prod, folder = world["prod"], tmp_path / "shared"
    prod.load_image()
    job = {"deploy": {"mode": "replicated-job"}, "x-fairway": {"schedule": {"cron": "* * * * *"}}}
    prod.deploy(compose("mail", {}, **job))
    prod.fairway("trigger", "mail/s", "--detach")
    prod.wait_stored(lambda: prod.tasks("mail/s"), "a run is under way")
    drill = rehearse(world, backup=BackupConfig(folder=str(folder), every_ms=10_000, passphrase_file=passphrase))
    world.go_dark("prod")
    (host,) = drill.hosts
    drill.fairway("maintenance", "schedule", "set", "nightly", "--window", "daily 02:00-05:00", "--command", "true")
    drill.sleep(70)
    assert drill.service("mail/s").run_count == 1 and not host.containerd.containers and not folder.exists()
    assert HELD_BACK in drill.fairway("show", "mail/s").stdout
    (schedule,) = drill.store.table(MaintenanceSchedule)
    host.jump_clock(schedule.next_start_unix_ms / 1000 - host.clock.unix_ns() / 1e9)
    drill.poll(lambda: next(iter(drill.store.table(MaintenanceSchedule))).last_result, "the window opens", 120)
    assert not drill.store.table(Maintenance) and HELD_BACK in drill.fairway("maintenance", "schedule", "ls").stdout
    drill.fairway(*END)
    drill.poll(lambda: drill.service("mail/s").run_count == 2 and folder.exists(), "the schedules go on", 70)


def test_network_volumes_and_log_receivers_are_left_alone(world: World) -> None:
    prod = world["prod"]
    prod.load_image()
    prod.fairway("allow", "mount", "nfs://192.0.2.1/photos")
    share = {"driver_opts": {"type": "nfs", "o": "addr=192.0.2.1", "device": ":/photos"}}
    prod.deploy(compose("files", {"photos": share}, scale=0), "--detach")
    logging = {"driver": "syslog", "options": {"syslog-address": "udp://192.0.2.2:514"}}
    prod.deploy(compose("web", {}, logging=logging, scale=0), "--detach")
    drill = rehearse(world)
    drill.fairway("scale", "web/s=1")
    drill.wait_serving("web/s", 1)
    (task,) = drill.serving("web/s")
    assert drill.container(task).request.spec.logging.driver == objects.Logging.DRIVER_FILES
    assert task.spec.container.logging.driver == objects.Logging.DRIVER_SYSLOG
    drill.deploy(compose("files", {"photos": share}), "--detach")
    drill.poll(lambda: HELD_BACK in " ".join(drill.fairway("why", "files/s").stdout.split()), "its task waits", 5)
    assert not any(task.node_id for task in drill.tasks("files/s"))
    drill.fairway("rm", "files", "--yes")


def test_other_regions_hear_nothing_of_it(make_world: Callable[..., World], monkeypatch: pytest.MonkeyPatch) -> None:
    def unmount(folder: Path) -> None:  # here it is a plain folder
        shutil.rmtree(folder)
        folder.mkdir()

    monkeypatch.setattr("daemon.network.ingress.agent.unmount", unmount)
    world = make_world(prod=1, us=1)
    world.pair_all()
    world["us"].load_image()
    world["us"].fairway("allow", "export", "shop")
    world["us"].deploy(compose("shop", {}, **{"x-fairway": {"export": {"ports": [8000]}}}), "--settle", "0s")
    world.wait(lambda: world.peer("prod", "us").report.exports, "the export is known")
    voters = [*world.peer("us", "prod").report.voters]
    drill = rehearse(world)
    view = drill.hosts[0].daemon.parts.view
    world.go_dark("prod")
    drill.sleep(15)
    assert [*world.peer("us", "prod").report.voters] == voters
    assert not view.count("import") and not view.count("region")
    assert HELD_BACK in drill.fairway("region", "ls").stdout and HELD_BACK in refused(drill, "region", "invite")
    drill.fairway("doctor")
    world["us"].fairway("region", "update", "prod", "--address", drill.hosts[0].address)
    drill.sleep(15)
    assert world.peer("us", "prod").state == Region.STATE_SILENT
    drill.fairway(*END)
    world.wait_state("us", "prod", Region.STATE_ANSWERING)
    world.wait(lambda: view.count("import"), "its tasks can call the export")


def test_a_restored_cluster_lists_no_entry_whose_data_are_gone(world: World) -> None:
    prod = world["prod"]
    add_target(prod)
    load(prod, "old/data", rows="mine")
    prod.fairway("volume", "rm", "old/data")
    wait_entries(prod, 1)
    prod.fairway("backup", "cluster", "--to", "offsite")
    prod.hosts[0].cut_power()
    new = spare(world)
    new.fairway("restore", *access(new, "offsite"), "--yes")
    new.sleep(20)
    assert "have not been found" in refused(new, "trash", "restore", entries(new)[0]["id"])
    new.fairway("node", "rm", "--force", prod.hosts[0].name)
    wait_entries(new, 0)
