"""A file that the service `web` saves, and the events that it should outlast."""

from __future__ import annotations

from tests.simulated.lifecycle.app import container, reboot

FILE = "/var/lib/dashboards.db"


def save(cluster, path=FILE):
    cluster.sleep(3)
    container(cluster, "web").write(path, b"saved")


def has(cluster, path=FILE):
    return container(cluster, "web").read(path) == b"saved"


def layers(cluster):
    snapshots = (each for host in cluster.hosts for each in host.containerd.images.snapshots.values())
    return sum(not each.committed for each in snapshots)


def stop_and_start(cluster):
    cluster.fairway("service", "stop", "shop/web")
    cluster.sleep(100)
    cluster.fairway("start", "shop/web")


def cut_power(cluster):
    for host in cluster.hosts:
        host.cut_power()
    cluster.sleep(100)
    for host in cluster.hosts:
        host.power_on()
    cluster.wait_steady()


EVENTS = {
    "crash": lambda cluster: container(cluster, "web").kill(),
    "restart": lambda cluster: cluster.fairway("restart", "shop/web"),
    "restart of the task": lambda cluster: cluster.fairway("restart", "shop/web.1"),
    "stop and start": stop_and_start,
    "reboot": lambda cluster: reboot(cluster, container(cluster, "web").host),
    "power cut": cut_power,
}
