"""Patching: what it stops, when it reboots, what it confirms, and the alerts when it fails."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable

import pytest
import trio

from connection.failure import EXIT_FAILED, EXIT_PAUSED
from daemon.monitoring.health.topics import updates
from daemon.network.ingress import validation as validating
from daemon.network.ingress.agent import ProxyAgent
from daemon.operations.maintenance.steps import HEALTHY_MS_MIN
from net.proxy import validation
from proto.maintenance_pb2 import Maintenance
from proto.rules.levels import PATCHING_LEVEL
from tests.simulated.alerts import Watch
from tests.simulated.releases.apps import compose, service
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.kernel.traffic import Load

KERNEL = "linux-image-6.1.0-2-amd64"
APP = """
name: shop
services:
  web: {image: "static-web:1", init: true, ports: ["8097:8000"], deploy: {replicas: 2}}
  db:
    image: static-web:1
    init: true
    volumes: ["data:/data"]
    healthcheck: {test: [CMD, test, "!", -e, /data/broken], interval: 3s}
volumes: {data: {}}
"""
PROTECTED = APP.replace("    healthcheck:", "    x-fairway: {disruption_budget: {min_available: 1}}\n    healthcheck:")


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("daemon.monitoring.health.tracker.SWEEP_S", 20.0)
    monkeypatch.setattr("daemon.operations.maintenance.steps.HEALTHY_MS_MIN", 2_000)


def deploy(cluster: Cluster, app: str = APP) -> set[str]:
    """Deploys the app, and returns the ids of its tasks."""
    cluster.load_image()
    cluster.deploy(app)
    return task_ids(cluster)


def task_ids(cluster: Cluster) -> set[str]:
    return {task.meta.id for name in ("shop/web", "shop/db") for task in cluster.serving(name)}


def offer(cluster: Cluster, *names: str) -> None:
    for host in cluster.hosts:
        host.kernel.system.packages.offered.update(names)
        host.kernel.shell.boot_s = 5.0


def histories(cluster: Cluster) -> list[list[str]]:
    return sorted(host.kernel.shell.history for host in cluster.hosts)


def schedule_soon(cluster: Cluster, *options: str) -> str:
    """Sets a schedule whose window opens within two minutes, and returns what the command prints."""
    now_s = cluster.leader().clock.unix_ns() // 10**9
    window = "-".join(time.strftime("%H:%M", time.gmtime(now_s + ahead_s)) for ahead_s in (90, 3600))
    return cluster.fairway("maintenance", "schedule", "set", "nightly", "--window", window, *options).stdout


def scheduled_run(cluster: Cluster) -> Maintenance:
    """Waits until the run has ended or paused."""

    def stopped() -> list[Maintenance]:
        runs = cluster.store.table(Maintenance) if cluster.leader() else ()
        return [run for run in runs if run.state != Maintenance.STATE_RUNNING]

    cluster.poll(stopped, "the scheduled run has stopped", 600, every_s=1)
    return stopped()[0]


def test_only_a_host_with_a_new_kernel_is_drained_and_rebooted(cluster: Cluster) -> None:
    before = deploy(cluster)
    offer(cluster, "libssl", "containerd")
    done = cluster.fairway("maintenance", "run", "--patch")
    assert (histories(cluster), task_ids(cluster)) == ([["patch"]] * 3, before)
    assert "cordon" not in done.stdout
    assert "host-2: some programs use old versions of libssl.so until the next reboot" in done.stderr

    host = next(host for host in cluster.followers() if host in map(cluster.host_of, cluster.serving("shop/web")))
    host.kernel.system.packages.offered.add(KERNEL)
    load = Load(cluster, "shop/web", via=[other for other in cluster.hosts if other is not host])
    done = cluster.fairway("maintenance", "run", "--patch")
    steps = [line.split()[1] for line in done.stdout.splitlines() if line.split()[:-1] == [f"{host.name}:"]]
    assert " ".join(steps) == "preflight action recheck cordon drain hand-over reboot verify uncordon confirm"
    assert histories(cluster) == [["patch", "patch"], ["patch", "patch"], ["patch", "patch", "reboot"]]
    assert (host.kernel.system.packages.running_kernel, load.failures) == ("6.1.0-2-amd64", [])


def test_a_schedule_patches_three_hosts_without_a_failed_request_or_an_alert(cluster: Cluster) -> None:
    deploy(cluster)
    offer(cluster, KERNEL)
    watch = Watch(cluster)
    load = Load(cluster, "shop/web")
    for host in cluster.hosts:

        def reboot(host=host) -> int:
            load.deregister(host)
            return host.kernel.shell.reboot()

        host.kernel.shell.commands["reboot"] = reboot
        host.kernel.shell.commands["register"] = lambda host=host: load.register(host) or 0
    schedule_soon(cluster, "--patch", "--check", "register")
    assert scheduled_run(cluster).message == "3 done"
    cluster.sleep(120)
    assert (histories(cluster), load.failures, watch.news) == ([["patch", "reboot", "register"]] * 3, [], [])


def test_a_single_server_is_down_only_for_its_reboot(single: Cluster) -> None:
    before = deploy(single)
    (host,) = single.hosts
    offer(single, KERNEL)
    serving_during_patch = []
    install = host.kernel.shell.commands["patch"]
    host.kernel.shell.commands["patch"] = lambda: serving_during_patch.append(task_ids(single)) or install()
    forecast = schedule_soon(single, "--patch")
    assert "Tasks keep running unless their host needs a reboot" in forecast
    assert "shop/db is down until the host is back" in forecast and "blocked" not in forecast
    assert scheduled_run(single).message == "1 done"
    assert (serving_during_patch, host.boots, len(task_ids(single))) == ([before], 2, 3)


@pytest.mark.parametrize("options", [("--patch",), ("--command", "sleep 8", "--reboot-if-needed", "--no-drain")])
def test_a_patch_that_needs_no_reboot_stops_nothing(single: Cluster, options: tuple[str, ...]) -> None:
    before = deploy(single)
    load = Load(single, "shop/web")
    single.fairway("maintenance", "run", *options)
    assert (task_ids(single), load.failures, single.hosts[0].boots) == (before, [], 1)


@pytest.mark.parametrize("options", [("--patch",), ("--command", "patch", "--no-drain", "--allow-downtime")])
def test_replaced_libraries_reboot_a_host_on_request(single: Cluster, options: tuple[str, ...]) -> None:
    deploy(single)
    offer(single, "libssl")
    done = single.fairway("maintenance", "run", *options, "--reboot-if-needed")
    assert histories(single) == [["patch", "reboot"]] and "old versions" not in done.stderr


def test_a_command_that_leaves_security_updates_says_so(single: Cluster) -> None:
    offer(single, KERNEL)
    done = single.fairway("maintenance", "run", "--command", "true", "--reboot-if-needed", "--allow-downtime")
    assert f"host-1: security updates are still pending for {KERNEL}" in done.stderr


def test_a_failing_package_stops_the_run_at_the_first_host_with_an_alert(cluster: Cluster) -> None:
    before = deploy(cluster)
    offer(cluster, "broken", KERNEL)
    for host in cluster.hosts:
        host.kernel.system.packages.failing.add("broken")
    schedule_soon(cluster, "--patch")
    assert "action: apt could not install the updates" in scheduled_run(cluster).message
    assert "fairway maintenance logs run-1 --host host-" in Watch(cluster).fires("maintenance-stuck").reason
    assert (histories(cluster), task_ids(cluster)) == ([[], [], ["patch"]], before)
    for host in cluster.hosts:
        host.kernel.system.packages.failing.clear()
    assert cluster.json("maintenance", "resume")["message"] == "3 done"
    assert [host.boots for host in cluster.hosts] == [2, 2, 2]


def test_a_kernel_that_does_not_boot_stops_the_run(cluster: Cluster) -> None:
    offer(cluster, KERNEL)
    for host in cluster.hosts:
        host.kernel.system.packages.boots_newest_kernel = False
    done = cluster.fairway("maintenance", "run", "--patch", ok=False)
    assert done.returncode == EXIT_PAUSED
    assert "confirm: it runs kernel 6.1.0-1-amd64 and not the newer 6.1.0-2-amd64" in done.stdout
    assert histories(cluster) == [[], [], ["patch", "reboot"]]


def test_an_update_that_apt_keeps_back_stops_the_run_and_resume_installs_it(single: Cluster) -> None:
    offer(single, "openssl")
    packages = single.hosts[0].kernel.system.packages
    packages.kept_back.add("openssl")
    done = single.fairway("maintenance", "run", "--patch", ok=False)
    assert done.returncode == EXIT_PAUSED and "confirm: security updates are still pending for openssl" in done.stdout
    packages.kept_back.clear()
    assert (single.json("maintenance", "resume")["state"], packages.offered) == ("done", set())


def test_a_held_package_does_not_stop_the_run_and_raises_an_alert(single: Cluster) -> None:
    offer(single, "openssl")
    packages = single.hosts[0].kernel.system.packages
    packages.held.add("openssl")
    done = single.fairway("maintenance", "run", "--patch")
    assert "`apt-mark hold` keeps back the security updates for openssl" in done.stderr
    watch = Watch(single)
    assert watch.fires("updates-pending").reason == "security updates for openssl are still pending after run-1"
    packages.held.clear()
    single.fairway("maintenance", "run", "--patch")
    watch.all_resolve()


def test_a_vendors_source_that_is_down_does_not_keep_a_kernel_from_running(single: Cluster) -> None:
    offer(single, KERNEL)
    packages = single.hosts[0].kernel.system.packages
    packages.is_source_down = True
    schedule_soon(single, "--patch")
    run = scheduled_run(single)
    assert run.state == Maintenance.STATE_DONE and KERNEL.endswith(packages.running_kernel)
    assert "a package source is down" in run.hosts[0].message


@pytest.mark.parametrize("runs_s", [3, 15])
def test_a_service_that_was_crashing_before_does_not_stop_the_run(
    single: Cluster, monkeypatch: pytest.MonkeyPatch, runs_s: int
) -> None:
    monkeypatch.setattr("daemon.operations.maintenance.steps.HEALTHY_MS_MIN", HEALTHY_MS_MIN)
    single.load_image()
    single.deploy(compose({"flaky": service(1, f"sleep {runs_s}; exit 1", restart="always")}), "--detach")
    single.wait(lambda: any(task.attempt for task in single.serving("shop/flaky")), "it runs again")
    single.fairway("maintenance", "run", "--patch")


def test_an_app_that_a_patch_breaks_stops_the_run_until_it_is_well(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("daemon.operations.maintenance.steps.HEALTHY_MS_MIN", HEALTHY_MS_MIN)
    monkeypatch.setattr("daemon.operations.maintenance.steps.VERIFY_MS_MAX", 40_000)
    deploy(cluster)
    (database,) = cluster.serving("shop/db")
    host = cluster.host_of(database)
    host.kernel.shell.commands["patch"] = lambda: cluster.container(database).write("/data/broken", b"") or 0
    for command in (("run", "--patch", "--hosts", host.name), ("resume",)):
        cluster.fairway("maintenance", *command, "--detach")
        message = scheduled_run(cluster).message
        assert message == f"{host.name}: confirm: shop/db had 1 healthy task before the patch, and has 0"
        host.kernel.shell.commands["patch"] = lambda: 0
    cluster.fairway("scale", "shop/db=0")
    assert cluster.json("maintenance", "resume")["state"] == "done"


def test_an_app_that_was_broken_before_does_not_stop_the_run(single: Cluster) -> None:
    deploy(single)
    single.container(*single.serving("shop/db")).write("/data/broken", b"")
    single.sleep(20)
    assert single.json("maintenance", "run", "--patch")["state"] == "done"


def test_a_schedule_says_at_once_what_would_block_a_reboot(cluster: Cluster) -> None:
    before = deploy(cluster, PROTECTED)
    host = cluster.host_of(*cluster.serving("shop/db"))
    forecast = schedule_soon(cluster, "--patch")
    assert "blocked: the disruption budget of shop/db (min_available 1) can never be met" in forecast
    assert f"The run would pause at {host.name}." in forecast
    assert scheduled_run(cluster).message == "3 done"
    host.kernel.system.packages.offered.add(KERNEL)
    done = cluster.fairway("maintenance", "run", "--patch", "--hosts", host.name, ok=False)
    assert done.returncode == EXIT_PAUSED and "recheck: the disruption budget of shop/db" in done.stdout
    assert (task_ids(cluster), host.boots) == (before, 1)


def test_a_schedule_for_hosts_that_need_it_gets_the_forecast_of_all_hosts(single: Cluster) -> None:
    assert "blocked: host-1 is the only voter" in schedule_soon(single, "--reboot-if-needed")


@pytest.mark.parametrize("is_scheduled", [False, True])
def test_security_updates_that_stay_pending_raise_an_alert(
    single: Cluster, monkeypatch: pytest.MonkeyPatch, is_scheduled: bool
) -> None:
    monkeypatch.setattr(updates, "PENDING_MS_MAX", 120_000)
    monkeypatch.setattr(updates, "SCHEDULED_PENDING_MS_MAX", 360_000)
    if is_scheduled:
        single.fairway("maintenance", "schedule", "set", "monthly", "--window", "last Sunday 02:00-03:00", "--patch")
    watch = Watch(single)
    offer(single, "openssl")
    single.sleep(350 if is_scheduled else 110)
    assert not watch.open
    reason = watch.fires("updates-pending", "host-1").reason
    assert reason == f"security updates for openssl have been pending for more than {6 if is_scheduled else 2} min"
    assert reason in " ".join(single.fairway("doctor", ok=False).stdout.split())
    single.fairway("maintenance", "run", "--patch")
    watch.all_resolve()


@pytest.mark.parametrize("checker", ["connection.cluster", "daemon.state.level"])
def test_an_older_cluster_refuses_to_patch(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch, checker: str
) -> None:
    cluster = make_cluster(hosts=1)
    monkeypatch.setattr(f"{checker}.feature_level_of", lambda *_: PATCHING_LEVEL - 1)
    for command in (("run",), ("schedule", "set", "nightly", "--window", "02:00-03:00")):
        done = cluster.fairway("maintenance", *command, "--patch", "--reboot", ok=False)
        assert done.returncode == EXIT_FAILED and f"need feature level {PATCHING_LEVEL}" in done.stderr


def deploy_route(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, install: Callable[..., Awaitable[None]]) -> Host:
    """Deploys an app with a route, with `install` in place of Envoy. Returns a host that has none of its tasks."""
    monkeypatch.setattr(ProxyAgent, "_install", install)
    for module in (validation, validating):  # they would start Envoy
        monkeypatch.setattr(module, "refusal", lambda *_: "")
    offer(cluster)
    cluster.load_image()
    routed = '{image: "static-web:1", init: true, x-fairway: {http: {port: 8000, routes: [{path: /}]}}}'
    cluster.deploy(f"name: shop\nservices:\n  web: {routed}\n", "-d")
    cluster.sleep(10)
    return next(host for host in cluster.hosts if host is not cluster.host_of(cluster.serving("shop/web")[0]))


def test_a_rebooted_host_is_not_done_before_it_serves_routes(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    envoy_starts = trio.Event()
    idle_host = deploy_route(cluster, monkeypatch, lambda *_: envoy_starts.wait())
    cluster.fairway("maintenance", "run", "--reboot", "--hosts", idle_host.name, "-d")
    cluster.sleep(60)
    assert idle_host.boots == 2 and "it does not serve routes yet" in cluster.fairway("maintenance", "show").stdout
    envoy_starts.set()
    cluster.fairway("maintenance", "show", "--follow")


@pytest.mark.parametrize("worked_before", [True, False])
def test_a_proxy_that_fails_stops_the_run_only_if_it_worked_before(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, worked_before: bool
) -> None:
    async def install(*_: object) -> None:
        if not worked_before or any(host.boots > 1 for host in cluster.hosts):
            raise OSError("Envoy does not start")

    idle_host = deploy_route(cluster, monkeypatch, install)
    run = cluster.fairway("maintenance", "run", "--reboot", "--hosts", idle_host.name, ok=False)
    assert idle_host.boots == 2
    assert run.returncode == (EXIT_PAUSED if worked_before else 0)
    assert ("its proxy no longer works: Envoy does not start" in run.stdout + run.stderr) == worked_before
