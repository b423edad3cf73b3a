"""A failing health check replaces a task only where that can help."""

from __future__ import annotations

import pytest

from connection.failure import EXIT_TASKS_FAILED
from tests.simulated.lifecycle.app import DATA, SERVE, container, deploy, service

CHECK = {"test": "test -e /well", "interval": "5s", "retries": 3}


def checked(after_s=0, **keys):
    return service(f"sleep {after_s}; touch /well; {SERVE}", healthcheck=CHECK, **keys)


def test_a_first_import_ends_and_a_task_that_hangs_later_is_replaced(one):
    one.simulation.later(25, one.hosts[0].kill_daemon)
    one.simulation.later(26, one.hosts[0].start_daemon)
    deploy(one, db=checked(60, volumes=DATA), web=checked(61, depends_on=["db"]))
    assert len(one.tasks("shop/db")) == len(one.tasks("shop/web")) == 1
    (db := container(one, "db")).remove("/well")
    one.poll(lambda: not db.running, "it is replaced", 25)
    one.sleep(70)
    assert container(one, "db") and len(one.tasks("shop/db")) == 2, "its recovery is not cut short either"


def test_a_release_that_does_not_get_healthy_fails_without_ending_the_import(one):
    done = deploy(one, db=checked(280, volumes=DATA), ok=False)
    assert done.returncode == EXIT_TASKS_FAILED and "filling its new volume" in done.stderr
    one.sleep(10)
    assert "failed" in one.fairway("history", "shop").stdout
    assert container(one, "db") and len(one.tasks("shop/db")) == 1


@pytest.mark.parametrize("recovers", [True, False])
def test_a_task_serves_on_while_its_dependency_is_down(one, recovers):
    deploy(one, db=service(), web=checked(depends_on=["db"]), proxy=checked(depends_on=["web"]))
    one.fairway("scale", "shop/db=0")
    (proxy := container(one, "proxy")).remove("/well")
    (web := container(one, "web")).remove("/well")
    one.sleep(90)
    assert container(one, "web") is web and container(one, "proxy") is proxy
    proxy.write("/well")
    assert "fairway scale shop/db=1" in one.fairway("why", "shop/web", ok=False).stdout
    one.fairway("scale", "shop/db=1")
    one.sleep(7)
    if recovers:
        web.write("/well")
    one.sleep(20)
    assert (container(one, "web") is web) == recovers


def test_a_dependency_that_has_completed_excuses_nothing(one):
    deploy(one, migrate=service("true", restart="no"), web=checked(depends_on=["migrate"]))
    one.sleep(15)
    (web := container(one, "web")).remove("/well")
    one.poll(lambda: not web.running, "it is replaced", 25)


def test_a_restart_loop_that_is_over_is_told_as_past(one):
    deploy(one, web=service())
    for _ in range(4):
        container(one, "web").kill()
    one.sleep(40)
    assert "is ready again" in one.fairway("why", "shop/web", ok=False).stdout
