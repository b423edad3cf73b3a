"""Files outside volumes last as long as they would in a Docker container."""

from __future__ import annotations

import pytest

from tests.simulated.lifecycle.app import DATA, SERVE, container, deploy, service
from tests.simulated.lifecycle.files import EVENTS, cut_power, has, layers, save


@pytest.mark.parametrize("host_count", [1, 3])
@pytest.mark.parametrize("event", EVENTS)
def test_data_outlast(make_cluster, host_count, event):
    (cluster := make_cluster(host_count)).load_image()
    deploy(cluster, web=service())
    save(cluster)
    for _ in range(2):
        before = container(cluster, "web")
        EVENTS[event](cluster)
        assert container(cluster, "web") is not before and has(cluster)
    assert layers(cluster) == 1


def test_a_change_a_forced_deploy_and_a_removal_drop_them(one):
    deploy(one, web=service(volumes=DATA))
    for options in ([], ["--force-recreate"]):
        save(one)
        one.fairway("restart", "shop/web")
        deploy(one, *options, web=service(volumes=DATA, environment={"V": "2"}))
        assert not has(one)
        one.poll(lambda: layers(one) == 1, "the old layer is gone")
    save(one)
    one.fairway("rm", "shop")
    one.poll(lambda: not layers(one), "no layer is left")


def test_a_restart_starts_first_unless_there_are_data(one):
    deploy(one, web=service(f"echo built >/www/assets; {SERVE}"))
    save(one, "/tmp/upload")
    old, overlaps = container(one, "web"), []
    old.host.containerd.observers.append(lambda event, _: event == "started" and overlaps.append(old.running))
    one.fairway("restart", "shop/web")
    assert overlaps == [True]


def test_files_that_keep_a_task_from_starting_are_dropped_unless_there_are_data(one):
    deploy(one, web=service(f"cat /tmp/lock && exit 1; {SERVE}", expose=["8000"]))
    save(one, "/tmp/other")
    container(one, "web").kill()
    assert has(one, "/tmp/other")
    save(one, "/tmp/lock")
    container(one, "web").kill()
    assert not has(one, "/tmp/lock")

    save(one)
    save(one, "/tmp/lock")
    one.sleep(20)
    (old := container(one, "web")).kill()
    one.sleep(20)
    assert not one.serving("shop/web")
    old.remove("/tmp/lock")
    assert has(one)


def test_a_host_that_stays_down_is_waited_for_only_a_while_and_keeps_the_files(cluster, image):
    deploy(cluster, web=service())
    save(cluster)
    cluster.sleep(21)
    (host := container(cluster, "web").host).cut_power()
    cluster.sleep(100)
    assert not cluster.serving("shop/web")
    cluster.sleep(60)
    assert container(cluster, "web").host is not host

    host.power_on()
    cluster.poll(lambda: layers(cluster) == 1, "the layer has become a volume", 120)
    cluster.sleep(30)
    assert "fairway volume export shop/web.1@container" in cluster.fairway("why", ok=False).stdout
    cluster.fairway("volume", "rm", "shop/web.1@container")


@pytest.mark.parametrize("delay_s", [0.0, 0.02, 0.3, 0.7])
def test_data_outlast_a_power_cut_while_they_are_passed_on(one, delay_s):
    deploy(one, web=service())
    save(one)
    (old := container(one, "web")).kill()
    one.wait(lambda: old.id not in old.host.containerd.containers, "its container is removed")
    one.sleep(delay_s)
    cut_power(one)
    assert has(one)
