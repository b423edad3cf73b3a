"""Which permissions count for isolated tenants and for limited callers."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from daemon.access.privileged_services import strictness_warnings
from daemon.node.config.sections import StorageConfig
from tests.simulated.access.accounts import add_account, grant
from tests.simulated.access.images import refusal
from tests.simulated.tenants.teams import app, entry_refusals, refused, tasks_of, team
from tests.simulated.world.cluster import Cluster


def binding(path: Path) -> str:
    top = f"volumes: {{d: {{driver_opts: {{type: none, o: bind, device: {path}}}}}}}"
    return app("volumes: ['d:/d'], restart: 'no'", path.name, top)


def test_an_isolated_tenant_has_only_the_permissions_that_name_it(cluster: Cluster) -> None:
    red = team(cluster, "red", "--max-rtprio", "5", "--max-processes", "100")
    cluster.fairway("allow", "host-ipc")
    cluster.fairway("allow", "mount", "/srv")
    cluster.fairway("allow", "privileged", "shop/web")
    bind = "volumes: {d: {driver_opts: {type: none, o: bind, device: /srv}}}"
    nfs = "volumes: {d: {driver_opts: {type: nfs, device: 'nas.test:/shop'}}}"
    for web, top, remedy in (
        ("ipc: host", "", "allow host-ipc shop/web --tenant red"),
        ("privileged: true", "", "allow privileged shop/web --tenant red"),
        ("cap_add: [NET_ADMIN]", "", "allow capability NET_ADMIN --app shop/web --tenant red"),
        ("security_opt: ['apparmor=unconfined']", "", "allow unconfined shop/web --tenant red"),
        ("volumes: ['d:/d']", bind, "allow mount /srv --app shop --tenant red"),
        ("volumes: ['d:/d']", nfs, "allow mount nfs://nas.test/shop --app shop --tenant red"),
        ("logging: {driver: syslog, options: {syslog-address: 'udp://10.112.0.9:1'}}", "", "allow log-receiver"),
        ("ulimits: {rtprio: 6}", "", "tenant update red --max-rtprio 6"),
        ("ulimits: {memlock: -1}", "", "allow capability IPC_LOCK"),
        ("pids_limit: 101", "", "tenant update red --max-processes 101"),
    ):
        assert f"fairway {remedy}" in refused(cluster, app(web, top=top), "--tenant", "red")
    assert "everybody who may deploy or exec" in cluster.fairway("allow", "host-ipc", "--tenant", "red").stderr
    red.deploy(app("ipc: host, ulimits: {rtprio: 5}"))
    assert tasks_of(cluster, "red")[0].spec.resources.pids_limit == 100
    cluster.fairway("allow", "rm", "host-ipc")
    listed = red.fairway("allow", "ls").stdout
    assert "all apps (tenant red)" in listed
    assert "/srv" not in listed


def test_a_link_leads_a_tenant_to_no_path_that_only_others_may_mount(
    make_cluster: Callable[..., Cluster], tmp_path: Path
) -> None:
    own, configured, allowed = folders = [tmp_path / "host-1" / name for name in ("own", "configured", "allowed")]
    for folder in folders:
        folder.mkdir(parents=True)
    cluster = make_cluster(
        hosts=1, storage=StorageConfig(tmp_path / "host-1" / "volumes", allowed_bind_mounts=(str(configured),))
    )
    red = team(cluster, "red")
    cluster.fairway("allow", "mount", str(allowed))
    cluster.fairway("allow", "mount", str(own), "--tenant", "red")
    assert "no host allows this yet" in refused(red, binding(configured))
    for target in (configured, allowed):
        (own / target.name).symlink_to(target)
        text = binding(own / target.name)
        assert red.deploy(text, ok=False).returncode == 7
        assert not any(task.status.started_unix_ms for task in tasks_of(cluster, "red"))
    red.deploy(binding(own))


def test_a_limited_caller_cannot_use_what_an_admin_deployed_earlier(cluster: Cluster) -> None:
    cluster.load_image("web:1")
    cluster.fairway("allow", "host-ipc", "shop/web")
    powerful = app("ipc: host, environment: {ROUND: 1}")
    cluster.deploy(powerful)
    cluster.deploy(app("cap_add: [NET_ADMIN]", "vpn"))
    strict, blocked, closed = strictness_warnings(cluster.store, [grant("developer", "default")])
    assert "tenant default is strict from now on" in strict
    assert "the next deploy of vpn/web needs" in blocked
    assert "shop/web and vpn/web" in closed
    assert not strictness_warnings(cluster.store, [grant("viewer")])
    anna = add_account(cluster, "anna", grant("developer", "default"))

    remedy = "fairway allow host-ipc shop/web --tenant default"
    for call, answer in entry_refusals(anna, "shop/web").items():
        assert remedy in answer, call
    assert remedy in refusal(anna, "chaos", "disk", "shop/web", "--path", "/dev/shm", "--size", "1m", "--for", "1s")
    assert remedy in refused(anna, powerful.replace("ROUND: 1", "ROUND: 2"))
    assert "allow capability NET_ADMIN" in refused(cluster, app("cap_add: [NET_ADMIN]", "vpn"))
    anna.deploy(powerful)
    anna.fairway("restart", "vpn/web")
    anna.fairway("scale", "shop/web=2")
    anna.deploy(app())
    assert remedy in refusal(anna, "service", "rollback", "shop/web")

    cluster.fairway(*remedy.split()[1:])
    anna.fairway("service", "rollback", "shop/web")
    cluster.fairway(*remedy.split()[1:], "--admins-only")
    assert remedy in entry_refusals(anna, "shop/web")["Exec"]
