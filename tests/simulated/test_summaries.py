"""Lists in pages, the overview and the watch, on whole hosts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import grpc
import pytest

from daemon.network.ingress import validation
from daemon.network.ingress.plan import ProxyView
from proto.control_pb2 import ListTasksRequest
from proto.process.grpc_trio import call
from proto.rules.task_listings import full_listings
from proto.summaries_pb2 import GetOverviewRequest, Problem, Summary, WatchReply, WatchRequest
from proto.summaries_pb2 import SummaryQuery as Query
from proto.tenants_api_pb2 import ListTenantsRequest
from tests.simulated.access.accounts import add_account, grant
from tests.simulated.backups import add_target
from tests.simulated.world.cluster import Cluster

SHOP = """
name: shop
services:
  web: {image: "static-web:1", init: true, environment: {KEY: hunter2}, deploy: {replicas: 11}}
  db: {image: "static-web:1", init: true, volumes: ["data:/data"]}
volumes: {data: {}}
"""
BLOG = """
name: blog
services:
  web: {image: "static-web:1", init: true, command: [sh, -c, "%s"], labels: {a: b}}
"""
MIGRATION = '  migrate: {image: "static-web:1", command: [sh, -c, "exit 0"], restart: "no"}\n'
SITE = """
name: site
services:
  db: {image: "static-web:1", init: true, ports: ["15432:5432", "5353:53/udp", "127.0.0.1:6379:6379"]}
  web:
    image: static-web:1
    init: true
    ports: ["8080:8000"]
    x-fairway:
      http:
        port: 8000
        routes:
          - {hosts: old.test, redirect: {host: example.test}}
          - {hosts: example.test, tls: {issuer: cluster}}
          - {hosts: example.test, path: /api}
          - {hosts: example.test, path_pattern: "/v[0-9]+"}
          - {hosts: "*.example.test"}
          - {path: /status}
"""


@pytest.fixture
def alone(make_cluster: Callable[..., Cluster]) -> Cluster:
    cluster = make_cluster(hosts=1)
    cluster.load_image()
    return cluster


def all_rows(cluster: Cluster, stub: Any = None, **fields: Any) -> list[Summary]:
    query, rows = Query(**fields), []
    while True:
        page = cluster.call((stub or cluster.control()).ListSummaries, query)
        rows += page.rows
        if not page.next:
            assert [row.key for row in rows] == sorted({row.key for row in rows})
            assert "after" in fields or page.total == len(rows) or not page.HasField("total")
            return rows
        assert page.next > query.after
        query.after = page.next


def names(cluster: Cluster, kind: str, **fields: Any) -> list[str]:
    return [row.name for row in all_rows(cluster, kind=f"KIND_{kind}", limit=3, **fields)]


def watch(cluster: Cluster, method: Any, request: Any) -> list[Any]:
    """The replies so far, and at last the error."""
    replies: list[Any] = []

    async def read() -> None:
        stream = method(request)
        try:
            while True:
                replies.append(await call(stream.read()))
        except grpc.aio.AioRpcError as error:
            replies.append(error)

    cluster.simulation.start(read)
    cluster.wait(lambda: replies, "the first reply")
    return replies


def mirrored(replies: list[WatchReply], query: int) -> list[Summary]:
    rows: dict[str, Summary] = {}
    for change in (each for reply in replies for each in reply.pages if each.query == query):
        rows = {key: row for key, row in rows.items() if not change.reset and key not in change.removed}
        rows.update((row.key, row) for row in change.rows)
    return [rows[key] for key in sorted(rows)]


def test_pages_filters_and_bad_queries(alone: Cluster) -> None:
    cluster, web = alone, [f"web.{slot}" for slot in range(1, 12)]
    cluster.deploy(SHOP)
    cluster.deploy(BLOG % "sleep infinity")
    assert names(cluster, "TASK") == ["web.1", "db.1", *web]
    assert names(cluster, "TASK", app="shop", service="web", node="host-1") == web
    assert names(cluster, "TASK", search="SHOP/web.1 host-1") == ["web.1", "web.10", "web.11"]
    assert names(cluster, "TASK", search="hunter2") == names(cluster, "TASK", problems=True) == []
    assert names(cluster, "SERVICE", app="shop") == ["db", "web"]
    (view,) = cluster.call(cluster.control().ListTenants, ListTenantsRequest(without_usage=True)).tenants
    assert (view.tenant.meta.name, view.HasField("used")) == ("default", False)
    assert names(cluster, "APP") == ["blog", "shop"]
    assert names(cluster, "VOLUME", node="host-1") == ["data"]
    assert all_rows(cluster, kind="KIND_NODE")[0].node.task_count == 13
    assert names(cluster, "AUDIT", app="blog") == ["deploy-app"]
    assert set(names(cluster, "EVENT", app="shop", service="db")) == {"shop/db", "shop/db.1"}
    assert names(cluster, "EVENT", event_kind="app") == ["blog", "shop"]
    assert names(cluster, "SERVICE", rolling=True) == []
    assert names(cluster, "EVENT", search="%") == []
    for kind in ("KIND_EVENT", "KIND_AUDIT"):
        assert all_rows(cluster, kind=kind, limit=2) == all_rows(cluster, kind=kind, limit=1000)

    first = cluster.call(cluster.control().ListSummaries, Query(kind="KIND_TASK", limit=1))
    cluster.fairway("rm", "blog")  # with the row that `next` names
    cluster.fairway("scale", "shop/web=2")
    cluster.sleep(15)
    assert names(cluster, "TASK", after=first.next) == ["db.1", *web[:2]]
    assert names(cluster, "TASK", after="~") == []
    for fields, words in (
        ({}, "needs a kind"),
        ({"kind": "KIND_NODE", "app": "shop"}, "does not apply"),
        ({"kind": "KIND_TASK", "limit": 1001}, "at most 1000"),
        ({"kind": "KIND_TASK", "node": "nowhere"}, "no host"),
        ({"kind": "KIND_EVENT", "after": first.next}, "same kind"),
    ):
        with pytest.raises(grpc.aio.AioRpcError, match=words):
            cluster.call(cluster.control().ListSummaries, Query(**fields))


def test_a_viewer_of_one_app_sees_what_fails_and_who_changed_it(alone: Cluster) -> None:
    cluster = alone
    cluster.deploy(SHOP.replace("11", "2"))
    vera = add_account(cluster, "vera", grant("viewer", "default", "blog")).control()
    dana = add_account(cluster, "dana", grant("admin"))
    dana.deploy(BLOG % "sleep 1; exit 3", "--detach")
    cluster.wait_stored(lambda: [task.attempt for task in cluster.tasks("blog/web")][-1:] == [3], "it keeps failing")
    overview = cluster.call(vera.GetOverview, GetOverviewRequest())
    (problem,) = overview.problems
    assert (problem.kind, problem.app, problem.name) == (Problem.KIND_SERVICE_DOWN, "blog", "web")
    assert "0 of 1 tasks are ready" in problem.message
    first, *_, failed, _waiting = cluster.tasks("blog/web")
    assert (problem.task_id, failed.status.exit_code) == (failed.meta.id, 3)
    assert problem.since_unix_ms == first.status.finished_unix_ms
    assert (overview.counts.apps, overview.counts.tasks_wanted, overview.counts.volumes) == (1, 1, 0)
    assert {(each.app, each.actor) for each in overview.changes} == {("blog", "user/dana")}
    assert all_rows(cluster, vera, kind="KIND_NODE")[0].node.task_count <= 1
    assert all_rows(cluster, vera, kind="KIND_TASK", id=cluster.tasks("shop/db")[0].meta.id) == []
    for fields in ({"kind": "KIND_AUDIT"}, {"kind": "KIND_TASK", "app": "shop"}):
        with pytest.raises(grpc.aio.AioRpcError, match="lacks the right"):
            cluster.call(vera.ListSummaries, Query(**fields))

    dana.fairway("rm", "blog")
    dana.deploy(SHOP.replace("replicas: 11", "replicas: 2, labels: {team: red}"))
    overview = cluster.call(cluster.control().GetOverview, GetOverviewRequest())
    assert not overview.problems
    changes = [(each.subject, each.action, each.actor) for each in overview.changes]
    assert ("shop/web", "reconfigured", "user/dana") in changes


def test_a_failed_rollout_names_its_task_although_the_old_ones_serve(alone: Cluster) -> None:
    text = BLOG.replace("labels: {a: b}", "deploy: {update_config: {failure_action: pause}}")
    alone.deploy(text % "sleep infinity")
    alone.deploy(text % "exit 7", ok=False)
    (problem,) = alone.call(alone.control().GetOverview, GetOverviewRequest()).problems
    assert problem.kind == Problem.KIND_ROLLOUT_STUCK
    assert names(alone, "SERVICE", rolling=True) == ["web"]
    assert all_rows(alone, kind="KIND_TASK", id=problem.task_id)[0].task.exit_code == 7
    alone.fairway("rm", "blog")


def test_the_changes_of_watch_tasks_add_up_to_the_listing(alone: Cluster) -> None:
    alone.deploy(SHOP.replace("11", "3"))
    replies = watch(alone, alone.control().WatchTasks, ListTasksRequest(app="shop", changes_only=True))
    for count in (4, 2):
        alone.fairway("scale", f"shop/web={count}")
        alone.sleep(1)
    alone.sleep(15)
    assert {task.meta.name for reply in replies[1:] for task in reply.tasks} == {"web.3", "web.4"}
    *_, last = full_listings(replies)
    listed = alone.call(alone.control().ListTasks, ListTasksRequest(app="shop"))
    assert (last.tasks, last.services, last.nodes) == (listed.tasks, listed.services, listed.nodes)


def test_a_follower_sends_only_changes_also_across_an_election(cluster: Cluster, image: None) -> None:
    cluster.deploy(SHOP.replace("11", "4").replace(', volumes: ["data:/data"]', ""))
    cluster.wait_released()
    leader, (follower, other) = cluster.leader(), cluster.followers()
    queries = [Query(kind=kind) for kind in ("KIND_TASK", "KIND_NODE", "KIND_EVENT")]
    replies = watch(cluster, cluster.control(follower).Watch, WatchRequest(queries=queries, overview=True))
    cluster.sleep(21)
    assert [bool(reply.pages) for reply in replies] == [True, False]
    cluster.fairway("scale", "shop/web=5")
    cluster.sleep(1)
    assert {row.name for reply in replies[1:] for page in reply.pages if page.query == 0 for row in page.rows} == {
        "web.5"
    }
    leader.cut_power()
    cluster.wait_serving("shop/web", 5)
    cluster.sleep(40)  # until the majority counts as at risk, whenever the alerts are evaluated
    for position, query in enumerate(queries):
        assert mirrored(replies, position) == list(cluster.call(cluster.control().ListSummaries, query).rows)
    last = [reply.overview for reply in replies if reply.HasField("overview")][-1]
    others = (cluster.call(cluster.control(host).GetOverview, GetOverviewRequest()) for host in (follower, other))
    for overview in (last, *others):  # the lost host explains the risk, whichever of the two leads
        assert [(each.kind, each.name) for each in overview.problems] == [(Problem.KIND_NODE_DOWN, leader.name)]

    cluster.links.partition([follower])
    cluster.wait(lambda: isinstance(replies[-1], grpc.aio.AioRpcError), "it says that it is cut off", 15)
    assert replies[-1].code() == grpc.StatusCode.UNAVAILABLE
    cluster.make_whole()


def test_rows_have_the_urls_of_routes_and_ports(alone: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(validation, "refusal", lambda *_: "")  # a simulation has no Envoy to ask
    monkeypatch.setattr(ProxyView, "desired", lambda _self: None)
    alone.deploy(SHOP.replace("11", "1"))
    alone.deploy(SITE, "--detach")
    address = all_rows(alone, kind="KIND_NODE")[0].node.address
    shop, site = all_rows(alone, kind="KIND_APP")
    assert not shop.app_summary.urls
    assert [(each.service, each.url) for each in site.app_summary.urls] == [
        ("web", "https://example.test"),
        ("web", "https://example.test/api"),
        ("web", "http://*.example.test"),
        ("web", f"http://{address}/status"),
        ("db", f"tcp://{address}:15432"),
        ("db", f"udp://{address}:5353"),
        ("db", "tcp://127.0.0.1:6379"),
        ("web", f"http://{address}:8080"),
        ("web", "http://old.test"),
    ]
    db, _web = all_rows(alone, kind="KIND_SERVICE", app="site")
    assert list(db.service.urls) == [each for each in site.app_summary.urls if each.service == "db"]


def test_a_service_row_tells_restarts_and_completion(alone: Cluster) -> None:
    alone.deploy(BLOG % "sleep 1; exit 3" + MIGRATION, "--detach")
    alone.wait_stored(lambda: [task.attempt for task in alone.tasks("blog/web")][-1:] == [5], "it keeps failing")
    migrate, web = (row.service for row in all_rows(alone, kind="KIND_SERVICE"))
    assert (migrate.wanted, migrate.completed, migrate.restart_count) == (0, 1, 0)
    last_failure_unix_ms = max(task.status.finished_unix_ms for task in alone.tasks("blog/web"))
    assert (web.completed, web.restart_count, web.failed_unix_ms) == (0, 5, last_failure_unix_ms)
    alone.deploy(BLOG % "sleep infinity")
    assert all_rows(alone, kind="KIND_SERVICE", service="web")[0].service.restart_count == 0
    alone.fairway("rm", "blog")


def test_a_volume_row_tells_its_backup_its_users_and_what_it_can_do(alone: Cluster) -> None:
    add_target(alone)
    sized = "{driver: image, x-fairway: {size: 64m, backup: {to: offsite}}}"
    text = SHOP.replace("11", "1").replace('"data:/data"', '"data:/data", "files:/files"')
    alone.deploy(text.replace("{data: {}}", f"{{data: {sized}, files: {{}}}}"))
    data, files = (row.volume for row in all_rows(alone, kind="KIND_VOLUME"))
    assert (data.backup_target, data.backup_unix_ms, data.can_grow, data.can_snapshot) == ("offsite", 0, True, False)
    assert (files.backup_target, files.can_grow, list(files.services)) == ("", False, ["db"])
    alone.fairway("volume", "backup", "shop/data")
    vera = add_account(alone, "vera", grant("viewer", "default", "shop")).control()
    row = all_rows(alone, vera, kind="KIND_VOLUME")[0]
    assert row.volume.backup_unix_ms > row.created_unix_ms - 1000
