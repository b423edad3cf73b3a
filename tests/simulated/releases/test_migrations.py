"""A migration at work ends by itself, and a one-off task holds up no deploy."""

from __future__ import annotations

import pytest

from tests.simulated.releases.apps import compose, running, service, shop, states

KINDS = {
    "service": {"restart": "no"},
    "with a volume": {"restart": "no", "volumes": ["data:/data"]},
    "job": {"deploy": {"mode": "replicated-job"}},
}


def with_migration(release, script, kind="service", **keys):
    web = service(release, depends_on={"migrate": {"condition": "service_completed_successfully"}})
    return compose({"migrate": service(release, script, **KINDS[kind]), "web": web}, volumes={"data": {}}, **keys)


def begin(cluster, script, kind):
    """Returns the growing list of what happens to migrations, once the first has started."""
    events = []

    def observe(event, container):
        if container.name.startswith("migrate") and event in ("started", "signalled", "exited"):
            events.append(event)

    for host in cluster.hosts:
        host.containerd.observers.append(observe)
    cluster.deploy(with_migration(1, script, kind), "--detach")
    cluster.poll(lambda: cluster.serving("shop/migrate"), "the migration runs")
    return events


@pytest.mark.parametrize("kind", KINDS)
def test_a_second_deploy_waits_for_it(cluster, kind):
    events = begin(cluster, "sleep 45", kind)
    done = cluster.deploy(with_migration(2, "sleep 1", kind))
    assert events == ["started", "exited"] * 2 and running(cluster, "web") == ["2"]
    assert "fairway cancel shop/migrate" in done.stdout + done.stderr


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("command", ["task stop shop/migrate.1", "cancel shop/migrate"])
def test_one_that_hangs_can_be_ended(cluster, kind, command):
    events = begin(cluster, "exec sleep 100000", kind)
    cluster.deploy(with_migration(2, "sleep 1", kind), "--detach")
    cluster.fairway(*command.split())
    cluster.poll(lambda: running(cluster, "web") == ["2"], "the next release serves")
    assert events == ["started", "signalled", "exited", "started", "exited"]


@pytest.mark.parametrize("kind", KINDS)
def test_a_cancelled_one_fails_its_release_until_the_next_deploy(cluster, kind):
    events = begin(cluster, "sleep 45", kind)
    cluster.fairway("cancel", "shop/migrate")
    cluster.sleep(60)
    assert events.count("started") == 1 and states(cluster) == [(1, "failed", 0)] and not running(cluster, "web")
    cluster.deploy(with_migration(1, "sleep 45", kind))
    assert running(cluster, "web") == ["1"]


@pytest.mark.parametrize("kind", ["service", "job"])
def test_one_that_nothing_waits_for_finishes_too(cluster, kind):
    def app(release):
        return compose({"migrate": service(release, "sleep 20", **KINDS[kind])})

    cluster.deploy(app(1))
    cluster.sleep(25)
    cluster.deploy(app(2), "--detach")
    cluster.wait_serving("shop/migrate", 1)
    at_work = cluster.container(cluster.serving("shop/migrate")[0])
    cluster.deploy(app(3))
    assert not at_work.running and not at_work.signals


@pytest.mark.parametrize("kind", KINDS)
def test_a_drain_waits_for_it(make_cluster, kind):
    (cluster := make_cluster(hosts=2)).load_image()
    events = begin(cluster, "sleep 45", kind)
    cluster.fairway("host", "drain", cluster.container(cluster.serving("shop/migrate")[0]).host.name)
    assert events == ["started", "exited"]


@pytest.mark.parametrize("earlier", [with_migration(1, "true"), shop(1)], ids=["with one", "without"])
def test_its_log_outlasts_the_rollback_that_it_caused(cluster, earlier):
    cluster.deploy(earlier)
    assert cluster.deploy(with_migration(2, "echo the cause; exit 1", rolls_back=True), ok=False).returncode == 8
    cluster.sleep(70)
    assert "the cause" in cluster.fairway("logs", "shop/migrate").stdout


def test_a_deploy_does_not_wait_for_a_one_off_task(cluster):
    cluster.deploy(shop(1))
    cluster.fairway("run", "--detach", "shop/web", "--", "sleep", "3600")
    cluster.deploy(shop(2), "--timeout", "60s")
    assert running(cluster) == ["2", "2"]
