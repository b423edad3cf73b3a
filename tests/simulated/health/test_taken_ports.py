"""Ports as clients meet them: taken by another program, or open in spite of a firewall."""

import pytest

from tests.simulated.health.apps import app
from tests.simulated.world.requests import allow_routes

ROUTED = {"expose": ["8000"], "x-fairway": {"http": {"port": 8000, "routes": ["shop.test"]}}}


def state(cluster):
    return cluster.fairway("ls").stdout.splitlines()[1].split()[6]


@pytest.mark.parametrize(("port", "service"), [(80, ROUTED), (8080, {"ports": ["8080:8000"]})], ids=["route", "port"])
def test_an_app_whose_port_another_program_has_taken_is_down(make, monkeypatch, port, service):
    cluster = make()
    allow_routes(cluster, monkeypatch)
    kernel = cluster["host-1"].kernel
    cluster.deploy(app(web=service, worker={}))
    kernel.listen("nginx", port)
    cluster.poll(lambda: state(cluster).startswith("down"), "`ls` says so", 20)
    assert f"nginx has port {port}/tcp on host-1" in cluster.fairway("why", ok=False).stdout
    cluster.poll(
        lambda: any("FIRING" in each["state"].upper() for each in cluster.json("alert", "ls")), "an alert fires", 90
    )
    kernel.stop_listening("nginx")
    cluster.poll(lambda: state(cluster) == "healthy", "the problem ends", 90)


def test_it_is_degraded_while_other_hosts_serve_and_healthy_beside_a_local_listener(make):
    cluster = make(workers=1)
    cluster.deploy(app(web={"ports": ["8080:8000"]}))
    cluster["host-1"].kernel.listen("agent", 8080, address="127.0.0.1")
    cluster.sleep(20)
    assert state(cluster) == "healthy"
    cluster["host-2"].kernel.listen("nginx", 8080)
    cluster.poll(lambda: state(cluster).startswith("degraded"), "`ls` says so", 20)


def test_it_is_degraded_while_its_route_answers(make, monkeypatch):
    cluster = make()
    allow_routes(cluster, monkeypatch)
    cluster.deploy(app(web=ROUTED | {"ports": ["8080:8000"]}))
    cluster["host-1"].kernel.listen("python3", 8080)
    cluster.poll(lambda: state(cluster).startswith("degraded"), "`ls` says so", 20)


def test_a_port_that_the_deploy_calls_silent_is_reported_without_a_further_minute(make):
    cluster = make()
    assert "nothing answers on port 80" in cluster.deploy(app(web={"ports": ["9102:80"]})).stderr
    cluster.poll(lambda: state(cluster) != "healthy", "`ls` says so", 20)


def test_doctor_and_the_first_deploy_name_a_port_that_passes_the_firewall(make):
    cluster = make()
    cluster["host-1"].kernel.firewalls.has_closed_input = True
    cluster.sleep(35)
    file = app(db={"ports": ["6379:8000", "127.0.0.1:6380:8000"]})
    first = cluster.deploy(file).stderr
    assert "port 6379/tcp is open to the network" in first and "6380" not in first
    assert "open to the network" not in cluster.deploy(file).stderr
    assert "are open to the network: 6379/tcp\n" in cluster.fairway("doctor", ok=False).stdout


def test_ports_obey_the_firewall_on_request(make):
    cluster = make()
    kernel = cluster["host-1"].kernel
    kernel.firewalls.has_closed_input = True
    cluster.sleep(35)
    assert not kernel.applied.config.obeys_firewall
    cluster.fairway("network", "firewall", "obey")
    cluster.poll(lambda: kernel.applied.config.obeys_firewall, "the host has the setting", 5)
    first = cluster.deploy(app(db={"ports": ["6379:8000"]})).stderr
    assert "port 6379/tcp is closed unless the firewall of host-1 admits it" in first
    assert "firewall closes: 6379/tcp\n" in cluster.fairway("doctor", ok=False).stdout
    assert "obey the hosts' firewalls" in cluster.fairway("status").stdout
    assert not cluster.fairway("network", "firewall", "bypass").stderr
    cluster.poll(lambda: not kernel.applied.config.obeys_firewall, "the host has the setting", 5)
    assert "the firewall of host-1 closes 6379/tcp" in cluster.fairway("network", "firewall", "obey").stderr


def test_doctor_says_that_the_firewall_closes_the_ports_of_routes(make, monkeypatch):
    cluster = make()
    allow_routes(cluster, monkeypatch)
    cluster.deploy(app(web=ROUTED))
    assert "ports of routes" not in cluster.fairway("doctor", ok=False).stdout
    cluster["host-1"].kernel.firewalls.has_closed_input = True
    assert "closes ports of routes: 80/tcp, 443/tcp, 443/udp" in cluster.fairway("doctor", ok=False).stdout
