"""What harms users, or leaves the cluster unprotected, becomes an alert without any setup."""

from unittest.mock import Mock

import pytest

from daemon.monitoring.health.findings import Check
from daemon.monitoring.health.topics.jobs import LATE_MS_MIN, why_overdue
from daemon.network.ingress.certificates import acme_client
from daemon.node.errors import Refused
from daemon.node.host.facts import Disk
from proto import objects_pb2 as objects
from tests.simulated.access.accounts import create_token, with_token
from tests.simulated.access.examples import stop_at_the_hosts
from tests.simulated.alerts import Watch
from tests.simulated.health.apps import NOWHERE, app, pinned_to, rules, runs


def test_a_host_that_no_packet_reaches_is_named_alone(make):
    cluster = make(workers=2)
    watch = Watch(cluster)
    cluster["host-3"].wires.drops_datagrams = True
    cluster.sleep(150)
    assert watch.news == [("path-failing", "host-3")]
    assert "path-failing" in cluster.fairway("node", "ls").stdout.splitlines()[3]
    cluster["host-3"].wires.drops_datagrams = False
    watch.all_resolve()


def test_jobs_that_hang_never_finish_or_cannot_start(make):
    def job(script, overlap="forbid", **deploy):
        schedule = {"x-fairway": {"schedule": {"cron": "* * * * *", "overlap": overlap}}}
        return runs(script, deploy={"mode": "replicated-job", **deploy}) | schedule

    cluster = make()
    watch = Watch(cluster)
    sound = {
        "quick": job("true"),
        "slow": job("sleep 90"),
        "long": runs("sleep 9000", deploy={"mode": "replicated-job"}),
    }
    broken = {
        "hung": job("sleep infinity"),
        "replaced": job("sleep infinity", "replace"),
        "nowhere": runs("true", deploy={"mode": "replicated-job", **NOWHERE}),
    }
    cluster.deploy(app(**sound, **broken), "--detach")
    cluster.sleep(330)
    assert sorted(watch.news) == [("job-overdue", f"shop/{name}") for name in sorted(broken)]
    doctor = cluster.fairway("doctor", ok=False).stdout
    assert all(f"job shop/{name}:" in doctor for name in broken)
    cluster.deploy(app(**sound, replaced=job("true", "replace")), "--detach")
    assert watch.all_resolve() < 150


def test_a_job_whose_start_has_not_happened_is_overdue():
    job = objects.Service(
        spec=objects.ServiceSpec(schedule=objects.Schedule(cron="0 3 * * *")), next_run_unix_ms=10**12
    )
    assert not why_overdue(job, [], 10**12 + LATE_MS_MIN)
    assert "has not happened" in why_overdue(job, [], 10**12 + LATE_MS_MIN + 1)


def test_only_an_automatic_rollback_is_reported(make):
    cluster = make()
    watch, careful = Watch(cluster), {"update_config": {"failure_action": "rollback", "monitor": "10s"}}
    cluster.deploy(app(web={"deploy": careful}, api={}))
    cluster.deploy(app(web=runs("exit 1", deploy=careful), api=runs("sleep 900", expose=["80"])), "--detach")
    cluster.fairway("service", "abort", "shop/api")
    cluster.sleep(60)
    assert watch.news == [("rolled-back", "shop/web")]
    cluster.deploy(app(web={"environment": {"FIXED": 1}}))
    assert watch.all_resolve() < 30


def test_the_disk_of_a_bind_mount_is_watched(make, tmp_path_factory):
    def deploy(mode):
        (file := tmp_path_factory.mktemp("project") / "compose.yaml").write_text(
            app(web={"volumes": [f"{media}:/media:{mode}"]})
        )
        cluster.fairway("deploy", str(file), "--take-over")

    cluster = make()
    (media := cluster["host-1"].folder / "media").mkdir()
    watch = Watch(cluster)
    cluster["host-1"].kernel.system.other_disks = {str(media): Disk(str(media), "bind mount", 0, 1 << 30, 0, 0, 999)}
    cluster.fairway("allow", "mount", str(media))
    deploy("ro")
    cluster.sleep(60)
    assert not watch.stored
    deploy("rw")
    cluster.sleep(180)
    assert watch.news == [("disk-filling", "host-1")] and str(media) in watch.open[0].reason
    assert "(bind mount) has 0.0% free" in " ".join(cluster.fairway("doctor", ok=False).stdout.split())


def test_name_servers_that_do_not_answer(make):
    cluster = make()
    watch, host = Watch(cluster), cluster["host-1"]
    (server,) = host.kernel.system.silent_name_servers = host.kernel.network.upstream_servers()
    host.kernel.network._upstream._health.was_silent(server, 0)  # as after a task's query
    cluster.sleep(240)
    assert watch.news == [("dns-failing", "host-1")] and server in watch.open[0].reason
    host.kernel.system.silent_name_servers = ()
    watch.all_resolve()


def test_the_majority_stays_at_risk_until_three_hosts_vote_again(make):
    cluster = make(hosts=3, workers=1)
    watch = Watch(cluster)
    lost = next(host for host in cluster.followers() if cluster.node(host).voter)
    lost.cut_power()
    alert = watch.fires("majority-at-risk")
    advice = "`fairway host promote host-4`"
    assert advice in alert.advice
    removed = cluster.fairway("node", "rm", "--force", lost.name).stdout
    assert "no longer survives the loss of a host" in removed and advice in removed
    cluster.sleep(60)
    (still,) = watch.open
    assert still.meta.id == alert.meta.id and advice in still.advice and not still.explained_by
    assert "no longer survives the loss of a host" in " ".join(cluster.fairway("status").stdout.split())
    assert advice in " ".join(cluster.fairway("doctor", ok=False).stdout.split())
    assert cluster.fairway("node", "promote", "host-4").stdout == "host-4 votes now. The cluster has 3 voters.\n"
    watch.all_resolve()


def test_a_token_is_announced_before_it_expires(make, monkeypatch):
    monkeypatch.setattr("daemon.access.token_expiry.LIFETIME_MS_MIN", 600_000)
    cluster = make()
    watch, token = Watch(cluster), create_token(cluster, "ci", "--role", "viewer", "--valid", "13m")
    create_token(cluster, "lasting", "--role", "viewer")
    notice = watch.fires("token-expiring", "ci").reason
    assert notice in " ".join(cluster.fairway("doctor", ok=False).stdout.split())
    with with_token(token):
        assert notice in cluster.fairway("ls").stderr
    cluster.sleep(240)
    assert [each.subject for each in watch.open] == ["ci"]
    cluster.fairway("auth", "revoke", "ci")
    assert watch.all_resolve() < 15


@pytest.mark.parametrize("overlap", ["1d", "0"])
def test_the_alert_of_a_token_resolves_when_it_is_renewed(make, monkeypatch, overlap):
    monkeypatch.setattr("daemon.access.token_expiry.LIFETIME_MS_MIN", 600_000)
    cluster = make()
    watch, token = Watch(cluster), create_token(cluster, "ci", "--role", "viewer", "--valid", "13m")
    advice = "`fairway auth token renew ci`"
    assert advice in watch.fires("token-expiring", "ci").advice
    assert advice in " ".join(cluster.fairway("doctor", ok=False).stdout.split())
    with with_token(token):
        assert "`fairway auth token renew`" in cluster.fairway("ls").stderr
    cluster.fairway("auth", "token", "renew", "ci", "--overlap", overlap)
    assert watch.all_resolve() < 15
    cluster.sleep(300)  # the old secret expires
    assert watch.news == [("token-expiring", "ci")] and not watch.open
    assert "token renew" not in cluster.fairway("doctor", ok=False).stdout


def test_lines_that_a_rule_has_missed_are_reported(make):
    cluster = make()
    watch = Watch(cluster)
    cluster.deploy(
        app(web=runs("echo one; sleep 20; echo two; sleep infinity") | rules({"name": "panic", "log": "PANIC"}))
    )
    folder = cluster["host-1"].daemon.parts.runtime.logs.folder(cluster.serving("shop/web")[0].meta.id)
    (folder / "000005.log").write_bytes((folder / "000001.log").read_bytes())  # rotation has deleted those between
    assert "panic" in watch.fires("logs-lost", "shop/web").reason


def test_a_memory_rule_leaves_out_file_cache(make):
    cluster = make()
    watch, limited = Watch(cluster), {"mem_limit": "64m"} | rules({"name": "high", "memory": "90%", "for": "30s"})
    cluster.deploy(app(db=limited, hog=limited))
    cluster.container(cluster.serving("shop/db")[0]).active_cache_bytes = 60 << 20
    cluster.container(cluster.serving("shop/hog")[0]).memory_bytes = 61 << 20
    cluster.sleep(90)
    assert watch.news == [("high", "shop/hog")]


def test_a_check_names_its_problem_or_says_why_it_has_none():
    with pytest.raises(AssertionError, match="fans"):
        Check("fans")


def test_a_port_at_an_address_that_no_host_has(make):
    cluster = make()
    watch = Watch(cluster)
    cluster.deploy(app(web={"ports": ["198.51.100.7:8080:8000"]}), "-d")
    assert "198.51.100.7" in watch.fires("address-failing", "shop/web").reason
    cluster.deploy(app(web={}))
    watch.all_resolve()


def test_a_global_service_whose_only_host_is_lost(make):
    cluster = make(workers=1)
    agent = pinned_to("host-2")
    agent["deploy"]["mode"] = "global"
    cluster.deploy(app(web={}, agent=agent))
    cluster["host-2"].cut_power()
    assert Watch(cluster).fires("below-replicas", "shop/agent").explained_by
    assert cluster.json("show", "shop/agent")["state"] == "down"
    cluster.fairway("node", "rm", "--force", "host-2")
    cluster.sleep(5)
    assert cluster.json("show", "shop/agent")["state"] == "stopped"


def test_an_unhealthy_task_that_is_kept(make):
    cluster = make()
    check = {"test": ["CMD", "test", "!", "-e", "/data/bad"], "interval": "1s"}
    kept = {"healthcheck": check, "volumes": ["data:/data"], "x-fairway": {"probes": {"on_unhealthy": "keep"}}}
    watch = Watch(cluster)
    cluster.deploy(
        app(volumes={"data": {}}, web=runs("sleep 30; touch /data/bad; sleep 200; rm /data/bad; sleep 9000") | kept)
    )
    assert "the health check of web.1 fails" in watch.fires("tasks-unhealthy", "shop/web").reason
    assert cluster.json("ls")[0]["state"] == "degraded" and "web.1" in cluster.fairway("doctor", ok=False).stdout
    watch.all_resolve()


def test_tasks_on_a_host_whose_containerd_is_gone_are_not_called_healthy(make):
    cluster = make()
    watch = Watch(cluster)
    cluster.deploy(app(web={}))
    cluster["host-1"].containerd.kill()
    assert "Affected: shop/web" in watch.fires("host-unhealthy", "host-1").reason
    assert cluster.json("ls")[0]["state"] == "degraded"
    assert "systemctl status containerd" in cluster.fairway("why", "shop").stdout
    cluster["host-1"].containerd.start()
    watch.all_resolve()
    assert watch.news == [("host-unhealthy", "host-1")]


def test_a_server_that_exits_with_0_for_good_is_down_and_a_script_is_stopped(make):
    cluster = make()
    watch, once = Watch(cluster), {"restart": "on-failure"}
    cluster.deploy(app(web=runs("sleep 200", ports=["8080:80"], **once), script=runs("true", **once)), "--detach")
    cluster.sleep(400)
    assert watch.news == [("below-replicas", "shop/web")]
    assert [cluster.json("show", f"shop/{name}")["state"] for name in ("web", "script")] == ["down", "stopped"]
    assert "`fairway restart shop/web`" in cluster.fairway("why", "shop").stdout
    cluster.fairway("restart", "shop/web", "--detach")
    cluster.wait_stored(lambda: cluster.json("show", "shop/web")["running"], "it runs again")


def test_a_job_that_always_fails_is_not_healthy_while_it_runs_again(make):
    cluster = make()
    cluster.deploy(app(job=runs("sleep 30; exit 1", deploy={"mode": "replicated-job"}, restart="no")), "--detach")
    Watch(cluster).fires("job-failed")
    cluster.fairway("trigger", "shop/job", "--detach")
    cluster.sleep(5)
    assert cluster.json("ls")[0]["state"] == "degraded"
    assert "its last finished run, 1, has failed" in cluster.fairway("why", "shop").stdout


def test_overlapping_runs_that_all_fail(make):
    cluster = make()
    schedule = {"x-fairway": {"schedule": {"cron": "* * * * *", "overlap": "allow"}}}
    job = runs("sleep 90; exit 1", deploy={"mode": "replicated-job"}, restart="no") | schedule
    watch = Watch(cluster)
    cluster.deploy(app(job=job), "--detach")
    cluster.sleep(400)
    assert watch.news == [("job-failed", "shop/job")]


def test_the_kept_tasks_of_a_blue_green_change_do_not_hide_an_outage(make):
    cluster = make()
    ready = {"exec": ["test", "!", "-e", "/tmp/bad"], "interval": "1s"}
    web = {"x-fairway": {"probes": {"ready": ready}, "rollout": {"strategy": "blue-green", "keep": "1h"}}}
    cluster.deploy(app(web=runs("sleep infinity") | web))
    cluster.deploy(green := app(web=runs("sleep 100; touch /tmp/bad; sleep infinity") | web))
    assert Watch(cluster).fires("below-replicas", "shop/web").severity
    assert cluster.json("ls")[0]["state"] == "down"
    assert cluster.deploy(green, "--timeout", "5s", ok=False).returncode


def test_a_global_service_whose_only_host_stays_drained(make):
    cluster = make(workers=1)
    agent = pinned_to("host-2")
    agent["deploy"]["mode"] = "global"
    cluster.deploy(app(web={}, agent=agent))
    cluster.fairway("node", "drain", "host-2")
    Watch(cluster).fires("below-replicas", "shop/agent")
    assert cluster.json("show", "shop/agent")["state"] == "down"


def test_a_task_that_takes_long_to_stop_excuses_an_outage_for_five_minutes(make):
    cluster = make()
    db = runs("sleep infinity", init=False, volumes=["data:/data"], stop_grace_period="1h")
    cluster.deploy(app(volumes={"data": {}}, db=db))
    watch = Watch(cluster)
    cluster.deploy(app(volumes={"data": {}}, db=db | {"environment": {"NEW": 1}}), "--detach")
    cluster.sleep(240)
    assert not watch.news
    cluster.sleep(240)
    assert watch.news == [("below-replicas", "shop/db")]


def test_a_canary_whose_metric_is_never_known(make):
    cluster = make()
    check = {"port": 9100, "name": "mistyped", "max": 1}
    rollout = {"strategy": "canary", "steps": [{"tasks": 1, "wait": "10s"}], "check": check}
    web = {"deploy": {"replicas": 2}, "x-fairway": {"rollout": rollout}}
    cluster.deploy(app(web=web))
    cluster.deploy(app(web=web | {"environment": {"NEW": 1}}), "--detach")
    assert "the check of its canary has not passed" in Watch(cluster).fires("rollout-stuck", "shop/web").reason


def test_a_global_server_that_no_host_matches_any_more(make):
    cluster = make()
    cluster.fairway("node", "label", "host-1", "role=edge")
    edge = {"mode": "global", "placement": {"constraints": ["node.labels.role == edge"]}}
    cluster.deploy(app(web={"ports": ["8080:8000"], "deploy": edge}))
    cluster.fairway("node", "label", "host-1", "role-")
    watch = Watch(cluster)
    assert "node.labels.role" in watch.fires("below-replicas", "shop/web").reason
    assert cluster.json("ls")[0]["state"] == "down"
    cluster.fairway("node", "label", "host-1", "role=edge")
    watch.all_resolve()


def test_a_route_whose_backend_is_scaled_to_zero_fails_without_any_request(make, monkeypatch):
    stop_at_the_hosts(monkeypatch)
    cluster = make()
    route = {"hosts": "shop.test", "backends": [{"service": "api", "port": 8000}]}
    cluster.deploy(app(front={"x-fairway": {"http": {"port": 8000, "routes": [route]}}}, api={}), "--detach")
    cluster.sleep(30)
    cluster.fairway("scale", "shop/api=0")
    watch = Watch(cluster)
    assert "`fairway scale shop/api=1`" in watch.fires("route-failing", "shop/front").advice
    assert cluster.json("show", "shop/front")["state"] == "degraded"
    cluster.fairway("scale", "shop/api=1")
    cluster.wait(lambda: "route-failing" not in {each.meta.name for each in watch.open}, "it is resolved", 120)


def test_an_app_without_a_valid_certificate_is_not_healthy(make, monkeypatch):
    stop_at_the_hosts(monkeypatch)
    monkeypatch.setattr(acme_client, "order", Mock(side_effect=Refused("too many requests")))
    cluster = make()
    cluster.fairway("issuer", "create", "acme", "--directory", "https://acme.example/directory")
    http = {"port": 8000, "routes": [{"hosts": "shop.example", "tls": "acme"}]}
    cluster.deploy(app(web={"x-fairway": {"http": http}}), "--detach")
    (watch := Watch(cluster)).fires("route-failing", "shop/web")
    assert [name for name, _ in watch.news if name != "host-unhealthy"] == ["certificate-expiring"]
    assert cluster.json("ls")[0]["state"] == "degraded" and "too many requests" in cluster.fairway("why", "shop").stdout


def test_a_restart_loop_stays_visible_when_a_lost_task_displaces_a_crash(make):
    cluster = make(workers=1)
    cluster.fairway("node", "drain", "host-1")
    cluster.deploy(app(web=runs("sleep 100; exit 1")))
    cluster.fairway("node", "activate", "host-1")
    Watch(cluster).fires("restart-loop", "shop/web")
    cluster.host_of(cluster.serving("shop/web")[0]).cut_power()
    cluster.sleep(30)
    assert cluster.serving("shop/web") and cluster.json("show", "shop/web")["state"] == "degraded"


def test_an_autoscaler_that_cannot_read_its_metric(make):
    cluster = make()
    blind = {"max": 3, "metric": {"port": 9100, "name": "requests_total", "target": 50}}
    seeing = {"x-fairway": {"autoscale": {"max": 3, "memory": "70%"}}, "mem_limit": "64m"}
    watch = Watch(cluster)
    cluster.deploy(app(web={"x-fairway": {"autoscale": blind}}, api=seeing))
    cluster.sleep(500)
    assert watch.news == [("autoscale-failing", "shop/web")]


def test_a_task_at_its_limit_of_processes(make):
    cluster = make()
    watch = Watch(cluster)
    cluster.deploy(app(web=runs("sleep infinity", init=False, pids_limit=1), api={"pids_limit": 50}))
    assert "raise `pids_limit`" in watch.fires("limit-reached", "shop/web").advice
    assert watch.news == [("limit-reached", "shop/web")]


def test_a_frozen_replica_is_named_and_a_busy_one_is_not(make):
    cluster = make()
    watch = Watch(cluster)
    cluster.deploy(app(web={"ports": ["8080:8000"], "deploy": {"replicas": 2}}, api={"ports": ["8081:8000"]}))
    frozen, busy = cluster.serving("shop/web")[1], cluster.container(cluster.serving("shop/api")[0])
    cluster.container(frozen).unaccepted = 10
    for waiting in (3, 9, 4) * 5:
        busy.unaccepted = waiting
        cluster.sleep(15)
    busy.unaccepted = 0
    assert watch.news == [("port-failing", "shop/web")] and watch.open[0].task_id == frozen.meta.id
    cluster["host-1"].kill_daemon()
    cluster.make_whole()
    cluster.sleep(180)
    assert len(watch.news) == 1 and cluster.json("ls")[0]["state"] == "degraded"
    cluster.fairway("restart", "shop/web")
    watch.all_resolve()


def test_routes_to_a_closed_port_and_to_a_stopped_login_service(make, monkeypatch):
    def routed(**route):
        return {"x-fairway": {"http": {"port": 8000, "routes": [route]}}}

    stop_at_the_hosts(monkeypatch)
    cluster = make()
    watch = Watch(cluster)
    tcp = routed(hosts="tcp.test", port=8443, tcp="passthrough")
    web = routed(hosts="web.test", auth={"external": {"service": "login", "port": 8000}})
    cluster.deploy(app(tcp=tcp, web=web, login={"scale": 0}), "--detach")
    assert watch.fires("port-failing", "shop/tcp").reason == "nothing listens on port 8443 in tcp.1"
    assert "shop/login" in watch.fires("route-failing", "shop/web").reason


@pytest.mark.parametrize("overlap", ["forbid", "allow"])
def test_a_corrected_job_replaces_the_run_that_could_not_start(make, overlap):
    cluster = make()
    schedule = {"x-fairway": {"schedule": {"cron": "* * * * *", "overlap": overlap}}}
    cluster.deploy(app(job=runs("true", deploy={"mode": "replicated-job", **NOWHERE}) | schedule), "--detach")
    watch = Watch(cluster)
    watch.fires("job-overdue")
    cluster.deploy(app(job=runs("true", deploy={"mode": "replicated-job"}) | schedule), "--detach")
    assert watch.all_resolve() < 40
    assert cluster.json("ls")[0]["job_done_count"] == 1
