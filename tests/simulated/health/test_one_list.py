"""Every command and the page's calls show the same problems, whichever voter is asked."""

from daemon.monitoring.webhooks.delivery_result import DeliveryResult
from proto.alerts_pb2 import HEALTH_STATE_DOWN, HEALTH_STATE_HEALTHY, HEALTH_STATE_STARTING, HEALTH_STATE_WARNING
from proto.summaries_pb2 import GetOverviewRequest, Problem, SummaryQuery
from tests.simulated.access.accounts import add_account, add_tenant, create_token, grant
from tests.simulated.alerts import Watch
from tests.simulated.health.apps import NOWHERE, app, rules, runs


def rows(cluster, stub, kind):
    return {row.name: row for row in cluster.call(stub.ListSummaries, SummaryQuery(kind=kind)).rows}


def overview(cluster, stub):
    return cluster.call(stub.GetOverview, GetOverviewRequest()).problems


def test_all_voters_show_an_outage_and_what_only_a_host_reports(make):
    cluster = make(hosts=3)
    noisy = runs("sleep 5; echo PANIC; sleep infinity") | rules({"name": "panic", "log": "PANIC"})
    slow = runs("sleep 200; exec httpd -f -p 8000", expose=["8000"])
    cluster.deploy(app(web={"deploy": NOWHERE}, api=noisy, slow=slow, fine={}), "-d")
    Watch(cluster).fires("panic")
    reasons = {each["subject"]: each["reason"] for each in cluster.json("why")["problems"]}
    for host in cluster.hosts:
        stub = cluster.control(host)
        services = rows(cluster, stub, "KIND_SERVICE")
        assert {name: (row.state, row.problem) for name, row in services.items()} == {
            "web": (HEALTH_STATE_DOWN, reasons["shop/web"]),
            "api": (HEALTH_STATE_WARNING, reasons["shop/api"]),
            "slow": (HEALTH_STATE_STARTING, ""),
            "fine": (HEALTH_STATE_HEALTHY, ""),
        }
        assert rows(cluster, stub, "KIND_APP")["shop"].state == HEALTH_STATE_DOWN
        assert [(each.kind, each.current.name) for each in overview(cluster, stub)] == [
            (Problem.KIND_SERVICE_DOWN, "below-replicas"),
            (Problem.KIND_OTHER, "panic"),
        ]
        doctor = cluster.fairway("doctor", host=host, ok=False).stdout
        assert all(f"{name}: {reason}" in doctor for name, reason in reasons.items())
    for name, state in (("web", "down"), ("api", "warning"), ("slow", "starting"), ("fine", "healthy")):
        assert cluster.json("show", f"shop/{name}")["state"] == state
    assert reasons["shop/web"] in cluster.fairway("show", "shop/web").stdout
    assert [each["state"] for each in cluster.json("ls")] == ["down"]


def test_doctor_shows_the_problems_of_services_without_a_leader(make):
    cluster = make(hosts=3)
    cluster.deploy(app(web={"deploy": NOWHERE}), "-d")
    cluster.sleep(2)
    leader, (asked, other) = cluster.leader(), cluster.followers()
    leader.cut_power()
    other.cut_power()
    cluster.sleep(10)
    assert "shop/web: 0 of 1 tasks are ready" in cluster.fairway("doctor", host=asked, ok=False).stdout


def test_a_tenant_sees_that_a_host_is_down_and_no_other_problem_of_the_cluster(make):
    cluster = make(workers=2)
    add_tenant(cluster, "red")
    red = add_account(cluster, "anna", grant("viewer", "red")).control()
    cluster.deploy(app(web={"deploy": NOWHERE}), "-d")
    cluster["host-3"].wires.drops_datagrams = True
    Watch(cluster).fires("path-failing")
    assert not overview(cluster, red) and not any(row.problem for row in rows(cluster, red, "KIND_NODE").values())
    cluster["host-2"].cut_power()
    cluster.sleep(20)
    (down,) = overview(cluster, red)
    assert (down.kind, down.name, down.HasField("current")) == (Problem.KIND_NODE_DOWN, "host-2", False)


def test_a_silent_daemon_is_shown_and_raises_no_alert(make):
    cluster = make(workers=1)
    watch = Watch(cluster)
    cluster["host-2"].kill_daemon()
    cluster.poll(lambda: "is silent" in cluster.fairway("why", "host-2").stdout, "the host is silent")
    assert [each.kind for each in overview(cluster, cluster.control())] == [Problem.KIND_NODE_DOWN]
    cluster.make_whole()
    cluster.sleep(30)
    assert not watch.stored


def test_why_takes_a_token(make, monkeypatch):
    monkeypatch.setattr("daemon.access.token_expiry.LIFETIME_MS_MIN", 600_000)
    cluster = make()
    create_token(cluster, "ci", "--role", "viewer", "--valid", "13m")
    assert cluster.fairway("why", "ci").stdout == "No problem of ci is known.\n"
    assert Watch(cluster).fires("token-expiring", "ci").reason in cluster.fairway("why", "ci").stdout
    assert [each.current.name for each in overview(cluster, cluster.control())] == ["token-expiring"]


def test_a_task_that_has_served_is_not_starting_and_a_stopped_dependency_is_named(make):
    cluster = make()
    probe = {"x-fairway": {"probes": {"ready": {"exec": ["test", "!", "-e", "/data/bad"], "interval": "1s"}}}}
    web = runs("sleep 20; touch /data/bad; sleep 9000", volumes=["data:/data"], depends_on=["db"]) | probe
    cluster.deploy(app(volumes={"data": {}}, web=web, db={}))
    cluster.fairway("scale", "shop/db=0")
    cluster.sleep(40)
    assert cluster.json("show", "shop/web")["state"] == "down"
    said = cluster.fairway("why", "shop").stdout
    assert "it depends on shop/db, which is scaled to 0" in said and "`fairway scale shop/db=1`" in said


def test_a_service_with_a_dependency_is_down_while_it_waits_for_a_dead_host(make):
    cluster = make(hosts=3)
    cluster.deploy(app(volumes={"data": {}}, media={"volumes": ["data:/data"], "depends_on": ["db"]}, db={}))
    cluster.host_of(cluster.serving("shop/media")[0]).cut_power()
    cluster.sleep(90)
    leader = cluster.wait_leader()
    assert cluster.json("show", "shop/media", host=leader)["state"] == "down"
    assert "shop/media" in cluster.fairway("alert", "ls", host=leader).stdout


def test_a_receiver_that_takes_no_messages_is_shown(make, receivers):
    cluster = make()
    receivers.failure["chat"] = DeliveryResult(problem="status 503")
    cluster.deploy(app(web={"deploy": NOWHERE}), "-d")
    cluster.sleep(300)
    assert all(
        "could not be sent to webhook chat" in cluster.fairway(each, ok=False).stdout for each in ("status", "why")
    )


def test_why_reaches_objects_whose_names_resemble_that_of_a_service(make):
    cluster = make()
    cluster.deploy(app("gitea", gitea={}, db={"deploy": NOWHERE}), "--detach")
    create_token(cluster, "gitea.lan", "--role", "viewer")
    cluster.sleep(5)
    assert "gitea/db" in cluster.fairway("why", "gitea", ok=False).stdout
    assert cluster.json("why", "gitea.lan")["problems"] == []
