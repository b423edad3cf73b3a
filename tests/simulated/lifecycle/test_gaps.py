"""What clients meet while a service has no ready task."""

from __future__ import annotations

import itertools

from net.firewall.balancing import HOLD, service_rules
from tests.simulated.lifecycle.app import DATA, SERVE, container, deploy, service

PORTS = ["8000:8000"]
SERVED, HELD, REFUSED = (("served",) * 2, ("held",) * 2, ("refused",) * 2)


def fate(cluster):
    """Returns what happens to a connection to the only service's VIP, and to one to its published port."""
    applied = cluster.hosts[0].kernel.applied
    (frontend,) = applied.frontends
    chains = {name: to for (name, _), to in service_rules(frontend, applied.endpoints, applied.local).elements.items()}
    return tuple(
        {None: "refused", HOLD.chain: "held"}.get(chains.get(name), "served") for name in ("vips", "published")
    )


def phases(cluster, seconds):
    """Returns the fates of the next seconds, each with its duration."""
    seen = [cluster.sleep(0.05) or fate(cluster) for _ in range(seconds * 20)]
    return [(each, len(list(group)) / 20) for each, group in itertools.groupby(seen)]


def test_a_program_that_ignores_its_signal_serves_until_it_is_killed(one):
    deploy(one, db=service(init=False, volumes=DATA, ports=PORTS))
    one.fairway("restart", "shop/db", "--detach")
    (first, first_s), *others = phases(one, 15)
    assert first == SERVED and first_s >= 10
    assert [each for each, _ in others] == [HELD, SERVED]


def test_clients_wait_only_for_a_while_and_only_for_a_task_that_is_expected(one):
    deploy(one, db=service(f"sleep 20; {SERVE}", ports=PORTS))
    container(one, "db").kill()
    assert [each for each, _ in phases(one, 8)][-2:] == [HELD, REFUSED]
    container(one, "db")
    one.fairway("scale", "shop/db=0")
    assert [each for each, _ in phases(one, 3)] == [SERVED, REFUSED]


def test_other_tasks_reach_one_that_is_not_healthy_yet_unless_a_probe_decides(one):
    check = {"test": "cat /quorum", "interval": "1s"}
    deploy(one, "--detach", db=service(ports=PORTS, healthcheck=check))
    one.sleep(5)
    assert fate(one) == ("served", "refused")
    probes = {"x-fairway": {"probes": {"ready": {"tcp": {"port": 9000}}}}}
    deploy(
        one,
        "--detach",
        db=service(ports=PORTS, volumes=DATA, deploy={"update_config": {"order": "stop-first"}}, **probes),
    )
    one.sleep(15)
    assert fate(one) == REFUSED


def test_a_server_without_listed_ports_is_ready_when_it_listens_as_before(one):
    script = f"sleep 10; {SERVE}"
    deploy(one, web=service(script))
    one.sleep(30)
    deploy(one, "--detach", web=service(script, environment={"V": "2"}, scale=2))
    for _ in range(30):
        one.sleep(1)
        assert (tasks := one.serving("shop/web")) and all(one.container(each).listening for each in tasks)
    assert [each.generation for each in tasks] == [2, 2]
