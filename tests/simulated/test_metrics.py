"""The collector, the metrics port and service discovery."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from cli import prometheus
from daemon.agent.usage.collector import INTERVAL_S
from daemon.agent.usage.samples import Slot, UsageSample
from daemon.monitoring.metrics import scrapers, server
from daemon.node.config.sections import MetricsConfig, NetworkConfig
from daemon.node.identity import certificates
from proto.rules.scraping import CLUSTER_WIDE, HOSTS_PATH, SERVICES_PATH
from tests.simulated.access.accounts import add_account, add_tenant, grant, pem_of
from tests.simulated.metrics_port import exchange, get, viewer
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.wires.sockets import SimulatedSockets

WEB = "shop/web"
APP = """name: {name}
services:
  web:
    image: static-web:1
    expose: ["8000"]
    deploy: {{mode: global, labels: {{com.example/team: 'a "b"'}}, resources: {{limits: {{memory: 64m, cpus: "0.5"}}}}}}
    x-fairway: {{metrics: {{port: 8000, path: "/stats?format=text"}}}}
"""
MANUAL = Path(__file__).parents[2] / "docs/reference/metrics.md"


@pytest.fixture
def pair(make_cluster: Callable[..., Cluster]) -> Cluster:
    """A voter and a worker, with a task on each."""
    cluster = make_cluster(hosts=1, workers=1)
    cluster.load_image()
    cluster.deploy(APP.format(name="shop"))
    return cluster


def test_samples_have_rates_and_miss_no_kill(pair: Cluster) -> None:
    worker, samples = pair.hosts[1], list[UsageSample]()
    worker.daemon.parts.usage.subscribe(samples.append)
    (task,) = (each for each in pair.serving(WEB) if pair.host_of(each) is worker)
    container, slot, token = pair.container(task), Slot("default", "shop", "web", task.slot), viewer(pair)
    container.cpu_millis, container.memory_bytes, container.oom_kills = 250, 5 << 20, 2
    pair.simulation.sleep(2 * INTERVAL_S + 2)
    (seen,) = samples[-1].tasks
    assert (seen.slot, seen.counters.memory_bytes, seen.cpu_limit_cores) == (slot, 5 << 20, 0.5)
    assert seen.rates.cpu_cores == pytest.approx(0.25, rel=0.01)
    assert samples[-1].host_rates.cpu_cores == pytest.approx(0.1, rel=0.01)
    answer = get(pair, worker, token)
    labels = {"tenant": "default", "app": "shop", "service": "web", "slot": str(task.slot), "task": task.meta.id}
    assert answer.series("fairway_task_memory_limit_bytes") == [(labels, 64 << 20)]
    assert answer.values("fairway_task_cpu_seconds_total") == [pytest.approx(container.cpu_s, abs=0.01)]

    count = len(samples)
    pair.wait(lambda: len(samples) > count, "a sample is taken")
    for _ in range(2):  # the second one lives between two samples
        pair.container(task).kill(out_of_memory=True)
        pair.wait_serving(WEB, 1)
        pair.wait_serving(WEB, 2)
        (task,) = (each for each in pair.serving(WEB) if pair.host_of(each) is worker)
    pair.simulation.sleep(INTERVAL_S + 2)
    assert sum(each.oom_kills.get(slot, 0) for each in samples) == 4
    answer = get(pair, worker, token)
    assert answer.values("fairway_service_oom_kills_total") == [4]
    assert [labels["task"] for labels, _ in answer.series("fairway_task_memory_bytes")] == [task.meta.id]

    pair.fairway("restart", WEB)
    pair.simulation.sleep(INTERVAL_S + 2)
    assert get(pair, worker, token).values("fairway_service_restarts_total") == [2]  # what was asked for is none


def test_the_traffic_of_the_host_is_not_that_of_a_task_on_its_network(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, network=NetworkConfig(host_network_allowed=True))
    cluster.load_image()
    cluster.deploy(
        "name: shop\nservices:\n  web: {image: static-web:1, network_mode: host, x-fairway: {metrics: {port: 1}}}"
    )
    host, token = cluster.hosts[0], viewer(cluster)
    answer = get(cluster, host, token)
    assert answer.values("fairway_task_memory_bytes") and not answer.values("fairway_task_network_receive_bytes_total")
    assert json.loads(get(cluster, host, token, SERVICES_PATH).text)[0]["targets"] == [f"{host.address}:1"]


def test_only_valid_credentials_get_in(pair: Cluster, tmp_path: Path) -> None:
    token, brief = viewer(pair), viewer(pair, "brief", "--valid", "30s")
    invitation = pair.json("auth", "invite", "bert", "--role", "viewer")["text"]
    add_account(pair, "anna", grant("viewer"))
    anna, node = tmp_path / "anna.pem", tmp_path / "node.pem"
    anna.write_bytes(pem_of(pair, "anna")["certificate"] + pem_of(pair, "anna")["key"])
    identity = pair.hosts[1].daemon.parts.identity
    node.write_bytes(identity.certificate_path.read_bytes() + identity.key_path.read_bytes())
    ticket = scrapers.tickets.decode("token", token)
    ticket.secret = bytes(32)
    as_token = invitation.replace("-invitation-", "-token-")
    for host in pair.hosts:
        statuses = [get(pair, host, each).status for each in (token, brief)]
        assert [*statuses, get(pair, host, certificate=anna).status] == [200] * 3
        for wrong in ("", "x", token[:-3], invitation, as_token, scrapers.tickets.encode("token", ticket)):
            answer = get(pair, host, wrong)
            assert answer.status == 401 and "www-authenticate: Bearer" in answer.head and "fairway_" not in answer.text
        assert get(pair, host, certificate=node).status == 401
    pair.simulation.sleep(30)
    pair.fairway("auth", "revoke", "prometheus")
    pair.fairway("auth", "revoke", "anna")
    pair.simulation.sleep(1)
    for host in pair.hosts:
        assert "expired" in get(pair, host, brief).text
        assert "revoked" in get(pair, host, token).text and "revoked" in get(pair, host, certificate=anna).text


def test_a_worker_serves_those_it_knows_while_no_voter_answers(pair: Cluster) -> None:
    (voter, worker), known, other = pair.hosts, viewer(pair), viewer(pair, "other")
    assert get(pair, worker, known).status == 200
    voter.cut_power()
    pair.simulation.sleep(scrapers.FRESH_S + 1)
    assert get(pair, worker, known).values("fairway_leader_connected") == [0]
    assert get(pair, worker, other).status == 503


def test_a_host_without_a_vote_asks_a_voter_about_new_tokens(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=2)
    cluster.sleep(60)
    token = viewer(cluster)
    assert [get(cluster, host, token).status for host in cluster.hosts] == [200, 200]


def test_viewers_see_only_their_own(pair: Cluster) -> None:
    add_tenant(pair, "red")
    pair.deploy(APP.format(name="blog"))
    of_blog, of_red = viewer(pair, "b", "--tenant", "default", "--app", "blog"), viewer(pair, "r", "--tenant", "red")
    for host in pair.hosts:
        lines = [line for line in get(pair, host, of_blog).text.splitlines() if not line.startswith("#")]
        assert lines and all('tenant="default",app="blog"' in line for line in lines)
        assert get(pair, host, of_red)[::2] == (200, "")
    voter = pair.hosts[0]
    assert [each["labels"]["app"] for each in json.loads(get(pair, voter, of_blog, SERVICES_PATH).text)] == ["blog"] * 2
    assert json.loads(get(pair, voter, of_red, SERVICES_PATH).text) == []


def test_discovery_lists_hosts_and_declared_ports(pair: Cluster) -> None:
    (voter, worker), token = pair.hosts, viewer(pair)
    hosts = json.loads(get(pair, voter, token, HOSTS_PATH).text)
    assert {each["labels"]["instance"]: each["targets"] for each in hosts} == {
        host.name: [f"{host.address}:7446"] for host in pair.hosts
    }
    groups, tasks = json.loads(get(pair, voter, token, SERVICES_PATH).text), pair.serving(WEB)
    assert {each["labels"]["task"]: each["targets"] for each in groups} == {
        task.meta.id: [f"{task.address}:8000"] for task in tasks
    }
    labels = groups[0]["labels"]
    assert (labels["__metrics_path__"], labels["__param_format"]) == ("/stats", "text")
    assert labels["__meta_fairway_service_label_com_example_team"] == 'a "b"'
    assert get(pair, worker, token, HOSTS_PATH).status == 404
    pair.deploy(APP.format(name="shop").rpartition("    x-fairway")[0])
    assert json.loads(get(pair, voter, token, SERVICES_PATH).text) == []
    assert [each.meta.id for each in pair.serving(WEB)] == [each.meta.id for each in tasks]


def test_one_host_at_a_time_serves_the_figures_of_the_cluster(cluster: Cluster, image: None) -> None:
    cluster.deploy("name: shop\nservices:\n  web: {image: static-web:1, deploy: {replicas: 2}}")
    token, old = viewer(cluster), cluster.wait_leader()

    def wanted() -> dict[str, list[float]]:
        found = {host.name: get(cluster, host, token).values("fairway_service_tasks_wanted") for host in cluster.hosts}
        return {name: values for name, values in found.items() if values}

    assert wanted() == {old.name: [2]}
    of_leader, of_follower = (names_in(get(cluster, host, token).text) for host in (old, cluster.followers()[0]))
    assert of_leader - of_follower == {name for name in of_leader if re.fullmatch(CLUSTER_WIDE, name)}
    others = cluster.followers()
    cluster.links.partition([old])
    cluster.simulation.sleep(10)
    ((name, values),) = wanted().items()
    assert name in [host.name for host in others] and values == [2]


def names_in(text: str) -> set[str]:
    return set(re.findall(r"^# TYPE (\S+)", text, re.MULTILINE))


def test_rules_dashboard_and_manual_name_the_metrics_that_exist(single: Cluster) -> None:
    text = single.fairway("metrics").stdout
    existing = names_in(text)
    assert len(existing) == text.count("# TYPE") and "See " not in text
    for name in ("rules", "dashboard"):
        printed = single.fairway("metrics", "--print", name).stdout
        used = set(re.findall(r"fairway_\w+", printed)) - {
            "fairway_cluster",
            "fairway_cluster_",
            "fairway_service_tasks_",
        }
        assert len(used) > 20 and {each.removesuffix("_bucket") for each in used} <= existing
    panels = json.loads(Path(prometheus.__file__).with_name("dashboard.json").read_text())["panels"]
    assert len({each["id"] for each in panels}) == len(panels)
    described = re.findall(r"^# HELP (\S+) (.*)\n# TYPE \S+ (\S+)", text, re.MULTILINE)
    rows = {f"| `{name}` | {kind} | {meaning} |" for name, meaning, kind in described}
    assert {line for line in MANUAL.read_text().splitlines() if line.startswith("| `fairway_")} == rows


def test_bad_requests_get_an_answer_and_idle_connections_end(single: Cluster) -> None:
    host, token = single.hosts[0], viewer(single)
    good = f"GET /metrics HTTP/1.1\r\nHost: x\r\nAuthorization: bearer {token}\r\n"
    for request, statuses in (
        ("nonsense\r\n\r\n", [400]),
        (f"GET /metrics HTTP/1.1\r\nHost: x\r\nX: {'a' * 50_000}", [431]),
        ("POST /metrics HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc", [405]),
        (good.replace("/metrics", "/") + "\r\n", [404]),
        (good.replace("1.1", "1.0") + "\r\n", [200]),
        (f"{good}\r\n{good.replace('GET', 'HEAD')}Connection: close\r\n\r\n", [200, 200]),
    ):
        answer = exchange(single, host, request.encode())
        assert [int(each) for each in re.findall(rb"^HTTP/1.1 (\d+)", answer, re.MULTILINE)] == statuses
    assert answer.endswith(b"\r\n\r\n")
    began_s = single.simulation.now_s
    assert exchange(single, host, b"GET /met") == b""
    assert single.simulation.now_s - began_s == pytest.approx(server.FIRST_REQUEST_S_MAX, abs=0.1)

    connect = SimulatedSockets(host.wires.owner(None)).connect
    idle = [single.simulation.call(connect, host.address, 7446) for _ in range(server.CONNECTIONS_PER_ADDRESS_MAX)]
    with pytest.raises(trio.BrokenResourceError):
        get(single, host, token)
    single.simulation.call(idle[0].aclose)
    assert get(single, host, token).status == 200


def test_a_host_works_while_its_port_is_taken(single: Cluster) -> None:
    host = single.hosts[0]
    host.stop_daemon()
    single.wait(lambda: not host.daemon_runs, "the daemon has stopped")
    other = single.simulation.call(SimulatedSockets(host.wires.owner(None)).listen, "::", 7446)
    host.start_daemon()
    single.wait_steady()
    single.wait(lambda: not single.node(host).description.metrics_port.number, "the cluster knows")
    assert "no voter serves metrics" in single.fairway("metrics", "--prometheus-config", ok=False).stderr
    single.simulation.call(other.aclose)
    single.wait(lambda: single.node(host).description.metrics_port.number == 7446, "it has the port", 70)
    assert get(single, host, viewer(single)).status == 200
    worker = single.add_host(worker=True, metrics=MetricsConfig(port=7443))
    assert not single.node(worker).description.HasField("metrics_port")
    opened = single.add_host(worker=True, metrics=MetricsConfig(port=9100, open_to_tasks=True))
    single.simulation.sleep(1)
    assert single.node(opened).description.metrics_port.number == 9100
    closed_to_tasks = {port for each in worker.daemon.parts.network.desired.hosts for port in each.daemon_ports}
    assert closed_to_tasks == {7443, 7444, 7445, 7446}


def test_a_certificate_of_an_older_release_is_renewed(make_cluster: Callable[..., Cluster]) -> None:
    with pytest.MonkeyPatch.context() as older:
        older.setattr(certificates, "METRICS_NAME", "none.fairway")
        single = make_cluster(hosts=1)
    identity = single.hosts[0].daemon.parts.identity
    assert not certificates.has_metrics_name(identity.certificate)
    single.hosts[0].kill_daemon()
    single.hosts[0].start_daemon()
    single.wait_steady()
    single.wait(
        lambda: certificates.has_metrics_name(single.hosts[0].daemon.parts.identity.certificate), "it is renewed"
    )
    assert get(single, single.hosts[0], viewer(single)).status == 200


def test_a_query_that_prometheus_2_would_refuse_is_left_out_and_viewers_see_no_query(single: Cluster) -> None:
    single.load_image()
    odd = APP.format(name="shop").replace("format=text", "collect[]=cpu&token=hunter2")
    assert re.search(r"compose.yaml:7: .*cannot pass on 'collect\[\]'", single.deploy(odd).stderr)
    (group,) = json.loads(get(single, single.hosts[0], viewer(single), SERVICES_PATH).text)
    assert all(re.fullmatch("[a-zA-Z_][a-zA-Z0-9_]*", name) for name in group["labels"])
    assert group["labels"]["__param_token"] == "hunter2"
    shown = add_account(single, "anna", grant("viewer")).fairway("inspect", WEB, "-o", "json").stdout
    assert "/stats?(hidden)" in shown
    assert "hunter2" not in shown
