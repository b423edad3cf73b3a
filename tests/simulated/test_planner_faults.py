"""An exception for one object in one of the leader's planners, or in alerts and discovery, stays with that object."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, NamedTuple

import pytest

from connection.failure import EXIT_TASKS_FAILED
from daemon.leader.faults.plan import BLOCKING_PLANNERS
from proto.faults_pb2 import PlannerFault
from proto.objects_pb2 import Task
from proto.rules.scraping import SERVICES_PATH
from spec.alerts import PLANNER_FAILING
from tests.simulated.access.accounts import add_account, add_tenant, grant
from tests.simulated.alerts import Watch
from tests.simulated.backups import add_target
from tests.simulated.metrics_port import get, viewer
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.injection import break_planner

SHOP, ODD = "shop/web", "odd/web"
ORCHESTRATION = "daemon.leader.orchestration"
COPIED = {"driver": "image", "x-fairway": {"size": "300m", "copies": 1}}


class Case(NamedTuple):
    """`own` is `x-fairway` of the service, and `volume` the definition of its volume, in the files of both apps."""

    planner: str
    target: str
    own: dict[str, Any] | None = None
    volume: dict[str, Any] | None = None
    subject: str = ODD


CASES = {
    "services": Case("orchestrator", f"{ORCHESTRATION}.plan.plan_service"),
    "schedules of jobs": Case("orchestrator", f"{ORCHESTRATION}.plan.plan_job", subject="odd/nightly"),
    "placement": Case("orchestrator", f"{ORCHESTRATION}.placement.queue.assign"),
    "unused networks": Case("orchestrator", f"{ORCHESTRATION}.services.removal._versions", subject="odd"),
    "frontends": Case("distribution", "daemon.leader.distribution.host_state.frontend_of"),
    "endpoints": Case("distribution", "daemon.leader.distribution.host_state.endpoint_of"),
    "channels": Case("distribution", "daemon.leader.distribution.channels._service"),
    "volume placement": Case(
        "orchestrator",
        f"{ORCHESTRATION}.placement.volume_failover.VolumePlacement._waits",
        volume=COPIED,
        subject="odd/data",
    ),
    "volume problems": Case(
        "volume problems", f"{ORCHESTRATION}.placement.volume_problems.problems_of", volume=COPIED, subject="odd/data"
    ),
    "schedules of backups": Case(
        "backup schedules",
        "daemon.operations.backup.data.plan._plan_schedule",
        volume={"x-fairway": {"backup": {"to": "offsite", "schedule": "0 3 1 1 *"}}},
        subject="odd/data",
    ),
    "autoscaling": Case(
        "autoscaling", "daemon.leader.autoscaler.loads_of", {"autoscale": {"min": 1, "max": 2, "connections": 100}}
    ),
    "balancing by load": Case(
        "load balancing", "daemon.leader.load_weights.plan._base", {"balance": {"policy": "least-loaded"}}
    ),
    "alerts": Case("alerts", "daemon.monitoring.health.evaluate.service_problems"),
    "alert rules on hosts": Case(
        "alert rules",
        "daemon.monitoring.alerts.local_symptoms._format_excess",
        {"alerts": {"rules": [{"name": "busy", "cpu": "90%"}]}},
    ),
    "log alerts": Case(
        "log alerts",
        "daemon.monitoring.alerts.log_watch.LogWatch._read",
        {"alerts": {"rules": [{"name": "bad", "log": "panic"}]}},
    ),
    "scraping": Case(
        "scraping",
        "daemon.agent.load.scraping._fetch",
        {"autoscale": {"min": 1, "max": 2, "metric": {"port": 8000, "name": "queue", "target": 5}}},
    ),
    "service discovery": Case("service discovery", "daemon.monitoring.metrics.discovery._targets_of"),
}


def app(name: str, case: Case = CASES["services"], round_: int = 1) -> str:
    web = {"image": "static-web:1", "environment": {"ROUND": round_}, "expose": ["8000"]}
    web["x-fairway"] = {"metrics": {"port": 8000}, **(case.own or {})}
    file = {"name": name, "services": {"web": web}}
    if case.subject == "odd/nightly":
        schedule = {"schedule": {"cron": "0 3 1 1 *"}}
        job = {"image": "static-web:1", "command": ["true"], "deploy": {"mode": "replicated-job"}}
        file["services"]["nightly"] = {**job, "x-fairway": schedule}
    if case.volume is not None:
        web["volumes"], file["volumes"] = ["data:/data"], {"data": case.volume}
    return json.dumps(file)


def faults(cluster: Cluster) -> list[tuple[str, str]]:
    return [(each.planner, each.subject) for each in cluster.store.table(PlannerFault)]


def discovered(cluster: Cluster, token: str) -> list[str]:
    return [group["labels"]["app"] for group in json.loads(get(cluster, cluster.hosts[0], token, SERVICES_PATH).text)]


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_other_apps_deploy_restart_and_survive_a_reboot_and_the_object_is_named(
    single: Cluster, monkeypatch: pytest.MonkeyPatch, case: Case
) -> None:
    cluster, (host,), alerts = single, single.hosts, Watch(single)
    cluster.load_image()
    add_target(cluster)
    token = viewer(cluster)
    cluster.deploy(app("shop", case))
    with monkeypatch.context() as patches:
        break_planner(patches, case.target, "odd", after=True, app_of_task=lambda key: cluster.store.get(Task, key).app)
        is_blocking = case.planner in BLOCKING_PLANNERS
        done = cluster.deploy(app("odd", case), ok=not is_blocking)
        if is_blocking:
            assert done.returncode == EXIT_TASKS_FAILED
            assert f"{case.subject} cannot be planned ({case.planner}): InjectedError in" in done.stderr
            assert "Deployed" not in done.stdout

        def is_named() -> bool:
            discovered(cluster, token)  # as Prometheus does
            return faults(cluster) == [(case.planner, case.subject)]

        cluster.poll(is_named, "the fault is stored", every_s=2)
        alert = alerts.fires(PLANNER_FAILING, case.subject)
        for text in (cluster.fairway("ps").stderr, cluster.fairway("doctor", ok=False).stdout, alert.reason):
            assert f"{case.subject} cannot be planned ({case.planner}" in " ".join(text.split())
            assert "InjectedError in injection.py" in " ".join(text.split())
            assert "a secret" not in text
        assert not cluster.fairway("ps", "shop").stderr

        cluster.deploy(app("third"))
        cluster.deploy(app("shop", case, round_=2))
        (before,) = cluster.serving(SHOP)
        cluster.container(before).kill(1)
        cluster.wait(
            lambda: [each.meta.id for each in cluster.serving(SHOP)] not in ([], [before.meta.id]), "a restart"
        )
        host.cut_power()
        host.power_on()
        cluster.wait_leader()
        cluster.simulation.sleep(30)
        assert len(cluster.serving(SHOP)) == len(cluster.serving("third/web")) == 1
        assert "shop" in discovered(cluster, token)
        cluster.poll(is_named, "the fault is found again", every_s=2)

    cluster.deploy(app("odd", case, round_=2))
    cluster.poll(lambda: discovered(cluster, token) and not faults(cluster), "the fault is gone", every_s=2)
    cluster.poll(lambda: all(each.meta.name != PLANNER_FAILING for each in alerts.open), "it is resolved", every_s=5)
    assert [each for each in alerts.news if each[0] == PLANNER_FAILING] == [(PLANNER_FAILING, case.subject)]


def test_an_app_that_cannot_be_planned_keeps_its_tasks_and_can_be_removed(
    cluster: Cluster, image: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.deploy(app("odd"))
    (running,) = cluster.serving(ODD)
    break_planner(monkeypatch, f"{ORCHESTRATION}.plan.plan_service", "odd", after=True)
    assert cluster.deploy(app("odd", round_=2), ok=False).returncode == EXIT_TASKS_FAILED
    leader = cluster.leader()
    leader.kill_daemon()
    leader.start_daemon()
    cluster.simulation.sleep(40)
    assert [task.meta.id for task in cluster.tasks(ODD)] == [running.meta.id]
    assert faults(cluster) == [("orchestrator", ODD)]
    cluster.fairway("rm", "odd")
    cluster.wait(lambda: not faults(cluster), "the fault is gone")


def test_a_tenant_sees_only_its_own_faults(single: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    single.load_image()
    add_tenant(single, "red")
    anna = add_account(single, "anna", grant("viewer", "red"))
    with monkeypatch.context() as patches:
        break_planner(patches, f"{ORCHESTRATION}.plan.plan_service", "odd")
        single.deploy(app("odd"), "-d")
        single.wait(lambda: faults(single), "the fault is stored")
        assert "odd" in single.fairway("ps").stderr
        assert "odd" not in anna.fairway("ps").stderr
    single.wait_serving(ODD, 1)


def test_a_canary_whose_check_cannot_be_judged_holds_up_no_other(
    single: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def canary(name: str, round_: int) -> str:
        check = {"port": 8000, "name": "errors", "max": 1}
        rollout = {"strategy": "canary", "steps": [{"share": "50%", "wait": "1s"}], "check": check}
        file = json.loads(app(name, Case("", "", {"rollout": rollout}), round_))
        serve = "echo errors 0 > /www/metrics; exec httpd -f -p 8000 -h /www"
        file["services"]["web"] |= {"entrypoint": ["sh", "-c", serve], "deploy": {"replicas": 2}}
        return json.dumps(file)

    single.load_image()
    for name in ("odd", "shop"):
        single.deploy(canary(name, 1))
    with monkeypatch.context() as patches:
        break_planner(patches, "daemon.leader.canary.evaluate_canary", "odd")
        single.deploy(canary("odd", 2), "-d")
        single.deploy(canary("shop", 2))
        assert faults(single) == [("canaries", ODD)]
        assert sorted(task.generation for task in single.serving(ODD)) == [1, 2]
    single.wait(lambda: [task.generation for task in single.serving(ODD)] == [2, 2], "the rollout goes on")
    single.wait(lambda: not faults(single), "the fault is gone")


def test_a_service_that_cannot_be_rebalanced_holds_up_no_other(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(hosts=1)
    cluster.load_image()
    for name in ("odd", "shop"):
        cluster.deploy(app(name))
        cluster.fairway("scale", f"{name}/web=4")
        cluster.wait_serving(f"{name}/web", 4)
    added = cluster.add_host(worker=True)
    cluster.wait_steady()
    cluster.sleep(10)  # tasks that have just started are not moved
    break_planner(monkeypatch, f"{ORCHESTRATION}.balancing.rebalance.begin_move", "odd", after=True)
    cluster.fairway("rebalance", "-d")
    cluster.wait(lambda: faults(cluster) == [("rebalancing", ODD)], "the fault is stored")
    cluster.wait(lambda: any(cluster.host_of(task) is added for task in cluster.serving(SHOP)), "a task moves")
    assert not any(cluster.host_of(task) is added for task in cluster.tasks(ODD))


def test_a_deploy_waits_for_the_published_port_on_every_host_and_names_one_that_lags(
    make_cluster: Callable[..., Cluster],
) -> None:
    def published(port: int) -> str:
        placed = {"placement": {"constraints": ["node.hostname == host-1"]}}
        web = {"image": "static-web:1", "ports": [f"{port}:8000"], "deploy": placed}
        return json.dumps({"name": f"shop{port}", "services": {"web": web}})

    def ports_on_worker() -> list[int]:
        return sorted(port.published for each in worker.kernel.applied.frontends for port in each.ports)

    cluster = make_cluster(hosts=1, workers=1)
    cluster.load_image()
    worker = cluster.hosts[1]
    cluster.deploy(published(8080))
    worker.stall_daemon(1.2)
    assert "warning" not in cluster.deploy(published(8081), "--settle", "0s").stderr
    assert ports_on_worker() == [8080, 8081]
    worker.kill_daemon()
    assert "host-2 did not confirm the app's routes and ports" in cluster.deploy(published(8082)).stderr
    worker.start_daemon()
