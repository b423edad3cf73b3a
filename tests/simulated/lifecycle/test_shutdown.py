"""A host that shuts down gives each task its signal and its grace period, in order, with or without a daemon."""

from __future__ import annotations

import signal

import pytest

from daemon.node.host.saved_view import FILES
from daemon.server.cleanup import shut_down
from tests.simulated.lifecycle.app import DATA, container, deploy, service
from tests.simulated.world.machine import SimulatedMachine


def deployed(cluster, host, stop_s, grace="10m"):
    """Returns the containers of a database and of a worker that takes `stop_s` to end."""
    here = {"placement": {"constraints": [f"node.hostname == {host.name}"]}}
    hook = {"command": ["sh", "-c", "echo $$WORD > /data/hook"], "environment": {"WORD": "flushed"}}
    database = service(volumes=DATA, stop_signal="SIGINT", pre_stop=[hook], deploy=here)
    script = f"trap 'sleep {stop_s}; exit 0' TERM; sleep 9999 & wait"
    worker = service(script, stop_grace_period=grace, restart="on-failure", depends_on=["db"], deploy=here)
    deploy(cluster, db=database, worker=worker)
    containers = container(cluster, "db"), container(cluster, "worker")
    cluster.sleep(2)  # the host saves its view once a second
    return containers


def stop_daemon(host):
    host.kernel.system.shutting_down = True
    host.stop_daemon()
    return host.process


def stop_unit(host):
    """Runs `fairwayd --shutdown`, as systemd does after the daemon has ended."""
    process = host.new_process("fairwayd --shutdown")
    process.start(lambda: shut_down(host.config, SimulatedMachine(host, process)))
    return process


def stop_without_daemon(host):
    host.kill_daemon()
    host.kernel.system.shutting_down = True
    return stop_unit(host)


def boot(cluster, host):
    host.cut_power()
    host.power_on()
    cluster.wait_steady()


@pytest.mark.parametrize("stop", [stop_without_daemon, stop_daemon])
def test_a_long_grace_period_is_honoured_and_the_tasks_return(one, stop):
    host = one.hosts[0]
    database, worker = deployed(one, host, 400)
    process = stop(host)
    one.sleep(399)
    assert worker.signals == [signal.SIGTERM]
    assert not database.signals
    one.poll(lambda: not process.alive, "the tasks have stopped", 30)
    assert worker.exit_code == 0
    assert database.signals == [signal.SIGINT]
    assert database.read("/data/hook") == b"flushed\n"
    boot(one, host)
    assert container(one, "db") is not database
    assert container(one, "worker") is not worker


@pytest.mark.parametrize("stop", [stop_without_daemon, stop_daemon])
def test_a_database_gets_its_signal_before_systemd_forces_the_shutdown(one, stop):
    host = one.hosts[0]
    database, worker = deployed(one, host, 3000, grace="1h")
    stop(host)
    one.poll(lambda: database.signals, "the database has its signal", 29 * 60)
    assert worker.running
    boot(one, host)


@pytest.mark.parametrize("has_leader", [True, False])
def test_the_order_holds_on_a_host_among_others(cluster, has_leader):
    cluster.load_image()
    host = cluster.followers()[0]
    database, worker = deployed(cluster, host, 90)
    if not has_leader:
        cluster.links.partition([host])
    process = stop_daemon(host)
    cluster.poll(lambda: database.signals, "the database has its signal", 130)
    assert not worker.running
    assert worker.exit_code == 0
    cluster.poll(lambda: not process.alive, "the daemon has ended")
    host.cut_power()
    cluster.make_whole()


def test_nothing_stops_unless_the_host_shuts_down(one):
    host = one.hosts[0]
    database, worker = deployed(one, host, 1)
    host.stop_daemon()
    one.poll(lambda: not host.daemon_runs, "the daemon has ended")
    process = stop_unit(host)
    one.poll(lambda: not process.alive, "the unit has stopped")
    assert not database.signals
    assert not worker.signals
    host.start_daemon()


def test_tasks_stop_without_a_saved_view(one):
    host = one.hosts[0]
    database, worker = deployed(one, host, 1)
    for name in FILES:
        (host.config.host.state_folder / name).unlink(missing_ok=True)
    process = stop_without_daemon(host)
    one.poll(lambda: not process.alive, "the tasks have stopped")
    assert database.signals == worker.signals == [signal.SIGTERM]
    boot(one, host)
