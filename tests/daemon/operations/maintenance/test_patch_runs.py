"""Patch runs on the model of a cluster: obstacles and failures between the installation and the reboot."""

from __future__ import annotations

import pytest

from daemon.operations.maintenance import sequence
from daemon.operations.maintenance.plan import in_progress
from daemon.operations.maintenance.steps import HEALTHY_MS_MIN
from proto.maintenance_pb2 import Maintenance, MaintenanceStep
from spec.maintenance.runs import step_text
from tests.daemon.cluster_model import app_spec, service_spec, with_volume
from tests.daemon.operations.maintenance.model import DOWN, Maintained

STEPS = MaintenanceStep.values()[1:]


def with_new_kernel(hosts: int = 3, members: int = 3, **budget: int) -> Maintained:
    model = Maintained(hosts)
    database = with_volume(service_spec(members, stateful={}, disruption_budget=budget or None), "data")
    model.deploy(app_spec(volumes=["data"], web=service_spec(3), db=database))
    model.settle()
    model.verified.newer_kernel = "6.2"
    return model


def boot_new_kernels(model: Maintained) -> None:
    """Lets the host in progress report the newer kernel until it has rebooted."""
    has_rebooted = any((host.name, "reboot") in model.ran for _, host in in_progress([model.run]))
    model.verified.newer_kernel = "" if has_rebooted else "6.2"


def test_tasks_are_rebalanced_only_after_a_drain() -> None:
    model = with_new_kernel()
    model.verified.newer_kernel = ""
    model.start(patch=True)
    assert (model.finish().message, model.cluster.rebalancing.asked) == ("3 done", False)
    model.start(patch=True)
    assert (model.finish(lambda: boot_new_kernels(model)).message, model.cluster.rebalancing.asked) == ("3 done", True)


def test_a_host_that_the_patch_has_broken_keeps_its_tasks_and_is_not_rebooted() -> None:
    model = with_new_kernel()
    tasks = model.tasks()
    model.verified.problems.append("containerd: it does not answer")
    model.start(patch=True, on_blocked="ON_BLOCKED_SKIP")
    assert model.finish().message == "host-2: recheck: containerd: it does not answer"
    assert (model.ran, model.tasks()) == ([("host-2", "action")], tasks)


def test_a_canary_whose_reboot_is_blocked_is_skipped_on_request() -> None:
    model = with_new_kernel(members=1, available_min=1)
    model.start(patch=True, hosts=model.hosts("db"), on_blocked="ON_BLOCKED_SKIP")
    assert (model.finish().message, [step for _, step in model.ran]) == ("0 done, 1 skipped", ["action"])


@pytest.mark.parametrize("step", [step for step in STEPS if step <= sequence.REBOOT], ids=step_text)
def test_no_host_reboots_while_another_is_down(step: int) -> None:
    model = with_new_kernel()
    model.start(patch=True)
    model.reach(step)
    model.change_node("host-3", state=DOWN)
    assert model.finish().message.endswith("host-3 is not ready")
    assert ("host-2", "reboot") not in model.ran and not model.cordoned()


def test_an_app_that_keeps_failing_for_moments_does_not_count_as_healthy() -> None:
    model = with_new_kernel()
    model.verified.newer_kernel = ""
    model.start(patch=True)
    model.reach(sequence.CONFIRM)
    model.unready = lambda task: task.service == "web" and model.now_unix_ms % HEALTHY_MS_MIN < 3_000
    assert model.finish().message.startswith("host-2: confirm: shop/web had 3 healthy tasks before the patch")


def test_several_hosts_at_once_keep_the_budgets() -> None:
    model = with_new_kernel(6, unavailable_max=1)
    model.verified.newer_kernel = ""
    model.verified.reboot_requested = True
    model.start(patch=True, unavailable_max=3, canary=0)

    def holds() -> None:
        assert len(model.serving("db")) >= 2 and len(model.serving("web")) >= 3

    assert model.finish(holds).state == Maintenance.STATE_DONE
    assert sum(step == "reboot" for _, step in model.ran) == 6
