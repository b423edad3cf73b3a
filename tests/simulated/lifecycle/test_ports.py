"""Readiness follows the ports on which a program listens, and not those that its file lists."""

from __future__ import annotations

import pytest

from connection.failure import EXIT_TIMED_OUT
from tests.simulated.lifecycle.app import DATA, SERVE, container, deploy, service

PORTS = ["8000:8000", "2222:2222"]
BOTH = f"(sleep 3; exec httpd -f -p 2222 -h /www) & {SERVE}"


def start_ms(cluster):
    container(cluster, "web")
    (task,) = cluster.serving("shop/web")
    return task.status.reported_unix_ms - task.status.started_unix_ms


def test_a_silent_port_is_a_warning_and_delays_only_the_first_task(one):
    assert "web: nothing answers on port 2222" in deploy(one, web=service(ports=PORTS)).stderr
    assert 5000 <= start_ms(one) < 7000
    container(one, "web").kill()
    assert start_ms(one) < 1000


def test_a_port_that_opens_a_little_later_is_waited_for(one):
    assert "nothing answers" not in deploy(one, web=service(BOTH, ports=PORTS)).stderr
    assert 3000 <= start_ms(one) < 4500


@pytest.mark.parametrize("ports", [PORTS, ["8000:8001"]], ids=["a lost listener", "a wrong number"])
def test_an_update_must_listen_where_its_predecessor_did(one, ports):
    deploy(one, web=service(ports=PORTS))
    (old := container(one, "web")).open_port(2222)  # as Gitea does once it is installed
    one.sleep(15)
    done = deploy(one, "--timeout", "90s", web=service(ports=ports, environment={"V": "2"}), ok=False)
    assert done.returncode == EXIT_TIMED_OUT and container(one, "web") is old
    deploy(one, web=service(BOTH, ports=PORTS))


def test_the_only_task_serves_what_it_can(one):
    deploy(one, web=service(BOTH, ports=PORTS, volumes=DATA))
    assert "port 2222" in deploy(one, web=service(ports=PORTS, volumes=DATA)).stderr


@pytest.mark.parametrize(("script", "wait_s"), [(SERVE, 20), ("exec sleep infinity", 240)], ids=["server", "worker"])
def test_a_program_whose_only_port_is_for_a_debugger_gets_ready(one, script, wait_s):
    assert "port 9229" in deploy(one, web=service(script, ports=["9229:9229"])).stderr
    assert wait_s <= start_ms(one) / 1000 < wait_s + 2


def test_a_ready_probe_decides_alone(one):
    probes = {"probes": {"ready": {"tcp": {"port": 8000}, "interval": "1s"}}}
    deploy(one, web=service(ports=PORTS, **{"x-fairway": probes}))
    assert start_ms(one) < 2000
