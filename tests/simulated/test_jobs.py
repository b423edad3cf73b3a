"""Jobs, their schedules, and restart policies."""

from __future__ import annotations

import datetime
import itertools
from collections.abc import Callable

import pytest

from connection.failure import EXIT_TASKS_FAILED
from proto import objects_pb2 as objects
from tests.simulated.world.cluster import Cluster

pytestmark = pytest.mark.usefixtures("image")

Run = objects.JobRun
HEAD = 'name: shop\nx-base: &base {image: "static-web:1", init: true}\nservices:'


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster]) -> Cluster:
    return make_cluster(hosts=1, workers=2)


def runs(cluster: Cluster, job: str) -> list[tuple[int, int]]:
    return [(run.number, run.outcome) for run in cluster.service(f"shop/{job}").runs]


def running(cluster: Cluster, service: str) -> list[objects.Task]:
    return [task for task in cluster.tasks(f"shop/{service}") if task.status.state == objects.TASK_STATE_RUNNING]


def test_job_runs_to_completion_before_its_dependent_starts(cluster: Cluster) -> None:
    compose = f"""{HEAD}
  work:
    <<: *base
    command: [sh, -c, "sleep 2; echo done by $$HOSTNAME; exit %d"]
    deploy: {{mode: replicated-job, replicas: 4, restart_policy: {{max_attempts: 1, delay: 100ms}}}}
    x-fairway: {{job: {{parallelism: 2, keep: 2}}}}
  after: {{<<: *base, depends_on: {{work: {{condition: service_completed_successfully}}}}}}
"""
    cluster.deploy(compose % 0)
    (run,) = cluster.json("show", "shop/work")["service"]["runs"]
    assert (run["outcome"], run["succeeded"], run["wanted"]) == ("succeeded", 4, 4)
    assert cluster.fairway("logs", "shop/work").stdout.count("done by") == 4
    work = [task.status for task in cluster.tasks("shop/work")]
    assert max(sum(o.started_unix_ms <= each.started_unix_ms < o.finished_unix_ms for o in work) for each in work) == 2
    (after,) = cluster.serving("shop/after")
    assert after.status.started_unix_ms > max(each.finished_unix_ms for each in work)

    assert "4/4 completed" in cluster.fairway("trigger", "shop/work").stdout
    failed = cluster.deploy(compose % 3, ok=False)
    assert failed.returncode == EXIT_TASKS_FAILED
    assert "exit code 3" in failed.stdout + failed.stderr
    assert runs(cluster, "work") == [(2, Run.OUTCOME_SUCCEEDED), (3, Run.OUTCOME_FAILED)]


def test_global_job_runs_once_on_every_host(cluster: Cluster) -> None:
    cluster.deploy(f"{HEAD}\n  each: {{<<: *base, command: [hostname], deploy: {{mode: global-job}}}}")
    (run,) = cluster.service("shop/each").runs
    assert (run.outcome, run.succeeded) == (Run.OUTCOME_SUCCEEDED, 3)
    assert sorted(cluster.host_of(task).name for task in cluster.tasks("shop/each")) == ["host-1", "host-2", "host-3"]


def test_job_fails_at_its_deadline(cluster: Cluster) -> None:
    compose = f"{HEAD}\n  late: {{<<: *base, deploy: {{mode: replicated-job}}, x-fairway: {{job: {{deadline: 5s}}}}}}"
    assert cluster.deploy(compose, ok=False).returncode == EXIT_TASKS_FAILED
    (run,) = cluster.service("shop/late").runs
    assert 5000 <= run.finished_unix_ms - run.started_unix_ms < 5500
    assert "deadline" in cluster.fairway("show", "shop/late").stdout
    cluster.wait(lambda: not any(host.containerd.running() for host in cluster.hosts), "its task is stopped", 3)


def test_restart_policy_limits_attempts_and_doubles_the_delay(cluster: Cluster) -> None:
    compose = f"""{HEAD}
  once: {{<<: *base, command: [sh, -c, exit 4], deploy: {{restart_policy: {{condition: none}}}}}}
  again:
    <<: *base
    command: [sh, -c, exit 5]
    deploy: {{restart_policy: {{condition: on-failure, delay: 2s, max_attempts: 2, window: 1m}}}}
"""
    cluster.deploy(compose, "--detach")
    cluster.sleep(20)
    assert len(cluster.tasks("shop/once")) == 1
    tries = [task.status for task in cluster.tasks("shop/again")]
    pauses_ms = [after.started_unix_ms - before.finished_unix_ms for before, after in itertools.pairwise(tries)]
    assert [pause_ms // 1000 for pause_ms in pauses_ms] == [2, 4]
    assert "failed (5)" in cluster.fairway("ps", "shop/again").stdout


def test_scheduled_job_waits_for_its_time_and_can_be_triggered(cluster: Cluster) -> None:
    cluster.deploy(f"""{HEAD}
  yearly:
    <<: *base
    command: ["true"]
    deploy: {{mode: replicated-job}}
    x-fairway: {{schedule: {{cron: "0 3 31 12 *", time_zone: Europe/Berlin}}}}
""")
    cluster.sleep(2)
    assert not cluster.tasks("shop/yearly")
    next_unix_ms = int(cluster.json("show", "shop/yearly")["service"]["next_run_unix_ms"])
    assert datetime.datetime.fromtimestamp(next_unix_ms / 1000, datetime.UTC).strftime("%m-%d %H:%M") == "12-31 02:00"
    cluster.fairway("trigger", "shop/yearly")
    assert runs(cluster, "yearly") == [(1, Run.OUTCOME_SUCCEEDED)]


def test_overlap_policy_decides_when_the_previous_run_is_active(cluster: Cluster) -> None:
    policies = ("forbid", "allow", "replace")
    job = """
  %s: {<<: *base, deploy: {mode: replicated-job}, x-fairway: {schedule: {cron: "* * * * *", overlap: %s}}}"""
    cluster.deploy(HEAD + "".join(job % (policy, policy) for policy in policies))
    for policy in policies:
        cluster.fairway("trigger", f"shop/{policy}", "--detach")
    cluster.sleep(1)
    due_unix_ms = cluster.service("shop/allow").next_run_unix_ms
    cluster.sleep((due_unix_ms - cluster.hosts[0].clock.unix_ns() / 1e6) / 1000 - 0.01)
    assert [runs(cluster, policy) for policy in policies] == [[(1, Run.OUTCOME_NONE)]] * 3
    cluster.sleep(0.5)
    assert runs(cluster, "forbid") == [(1, Run.OUTCOME_NONE)]
    assert runs(cluster, "allow") == [(1, Run.OUTCOME_NONE), (2, Run.OUTCOME_NONE)]
    assert runs(cluster, "replace") == [(1, Run.OUTCOME_STOPPED), (2, Run.OUTCOME_NONE)]
    cluster.sleep(3)
    assert [sorted(task.run for task in running(cluster, policy)) for policy in policies] == [[1], [1, 2], [2]]
    assert {cluster.service(f"shop/{policy}").next_run_unix_ms for policy in policies} == {due_unix_ms + 60_000}
