"""`fairway allow`: what is refused without it, and what each permission reaches."""

from __future__ import annotations

import pytest

from daemon.node.errors import Kind, Refused
from daemon.state.draft import Draft
from daemon.state.permissions import HostAccess, Requester, confines, denied_access, required_access
from daemon.workloads.commands.nodes import plan_remove_node
from daemon.workloads.commands.permissions import permission_views, plan_allow, plan_disallow
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.objects_pb2 import HostPermissions, Mount, Permission
from spec.volumes.remotes import remote_names
from tests.daemon.cluster_model import app_spec
from tests.daemon.permissions import allow, bind, spec, strict_hosts
from tests.daemon.plans import run_plan, transaction_of

WEB = Requester("default", "shop", "web")


def test_a_deploy_names_all_that_no_host_allows_and_the_commands_that_do() -> None:
    model = strict_hosts(("host-1", "host-2"))
    web = spec(mounts=[bind("/srv/a b"), bind("/srv/c/", True), bind("/etc/localtime", True)])
    ci = spec(
        privileged=True, host_network=True, devices=[objects.DeviceMapping(source="/dev/fuse", target="/dev/fuse")]
    )
    with pytest.raises(Refused) as refusal:
        model.deploy(app_spec(web=web, ci=ci))
    assert refusal.value.kind is Kind.DENIED
    said = refusal.value.message
    for command in (
        "fairway allow mount '/srv/a b' --app shop --host host-1",
        "fairway allow mount /srv/c --read-only --app shop --host host-1",
        "fairway allow privileged shop/ci",
        "fairway allow host-network shop/ci",
    ):
        assert f"  {command}\n" in f"{said}\n"
    assert "localtime" not in said and "/dev/fuse" not in said, "privileged has every device"

    allow(model, "host-2", kind=Permission.KIND_MOUNT, value="/srv/")
    allow(model, kind=Permission.KIND_PRIVILEGED, app="shop", service="ci")
    with pytest.raises(Refused, match=r"^no host allows this yet:\n  service ci wants to share its host's network\n"):
        model.deploy(app_spec(web=web, ci=ci))
    allow(model, kind=Permission.KIND_HOST_NETWORK)
    model.deploy(app_spec(web=web, ci=ci))


def test_the_commands_allow_no_more_than_is_asked_and_none_is_superfluous() -> None:
    """A monitor of the host reads everything, and writes to one folder."""
    monitor = spec(mounts=[bind("/", True), bind("/sys", True), bind("/srv/metrics"), bind("/srv/metrics/old", True)])
    with pytest.raises(Refused) as refusal:
        strict_hosts().deploy(app_spec(monitor=monitor, other=spec(mounts=[bind("/proc", True)])))
    assert [line.strip() for line in refusal.value.message.splitlines() if "fairway allow" in line] == [
        "fairway allow mount / --read-only --app shop",
        "fairway allow mount /srv/metrics --app shop",
    ]


def test_dockers_socket_is_left_out_with_words_on_what_to_do_instead() -> None:
    web = spec(mounts=[bind("/var/run/docker.sock")])
    web.container.image = "docker.io/containrrr/watchtower:1"
    said = " ".join(strict_hosts().deploy(app_spec(web=web)).warnings)
    assert "`fairway allow mount /var/run/docker.sock`" in said and "leave the service out; `fairway deploy`" in said


@pytest.mark.parametrize(
    ("permission", "allowed"),
    [
        (Permission(kind=Permission.KIND_MOUNT, value="/srv"), True),
        (Permission(kind=Permission.KIND_MOUNT, value="/"), True),
        (Permission(kind=Permission.KIND_MOUNT, value="/srv/media"), True),
        (Permission(kind=Permission.KIND_MOUNT, value="/srv/med"), False),
        (Permission(kind=Permission.KIND_MOUNT, value="/srv/media/films"), False),
        (Permission(kind=Permission.KIND_MOUNT, value="/srv", read_only=True), False),
        (Permission(kind=Permission.KIND_MOUNT, value="/srv", node_id="other"), False),
        (Permission(kind=Permission.KIND_MOUNT, value="/srv", node_id="here"), True),
        (Permission(kind=Permission.KIND_MOUNT, value="/srv", app="shop", tenant="default"), True),
        (Permission(kind=Permission.KIND_MOUNT, value="/srv", app="shop", tenant="other"), False),
        (Permission(kind=Permission.KIND_MOUNT, value="/srv", app="shop", tenant="default", service="db"), False),
        (Permission(kind=Permission.KIND_DEVICE, value="/srv"), False),
    ],
)
def test_a_permission_reaches_its_own_hosts_apps_and_paths(permission: Permission, allowed: bool) -> None:
    ask = HostAccess(Permission.KIND_MOUNT, "/srv/media", writable=True)
    assert (not denied_access([ask], WEB, "here", HostPermissions(), [permission])) == allowed


def test_a_hosts_configuration_adds_to_what_the_cluster_allows() -> None:
    asked = required_access(spec(mounts=[bind("/srv")], host_network=True).container)
    assert len(denied_access(asked, WEB, "here", HostPermissions(), [])) == 2
    assert not denied_access(asked, WEB, "here", HostPermissions(mounts=["/srv"], host_network=True), [])


def test_capabilities_and_profiles_are_free_until_somebody_limits_them() -> None:
    model = strict_hosts()
    web = spec(cap_add=["NET_ADMIN", "CHOWN"], seccomp_profile="unconfined")
    model.deploy(app_spec(web=web))
    allow(model, kind=Permission.KIND_CAPABILITY, limit=True)
    with pytest.raises(Refused, match="fairway allow capability NET_ADMIN --app shop/web") as refusal:
        model.deploy(app_spec(web=web))
    assert "CHOWN" not in refusal.value.message and "unconfined" not in refusal.value.message
    allow(model, kind=Permission.KIND_CAPABILITY, value="cap_net_admin", app="shop")
    model.deploy(app_spec(web=web))


def test_a_cluster_of_an_earlier_version_confines_tasks_once_somebody_limits_who_is_unconfined() -> None:
    """Its services were stored without the word, and a deploy of the same file changes none of them."""
    model = strict_hosts()
    web = spec(apparmor_profile="unconfined")

    def cluster() -> objects.Cluster:
        return next(iter(model.store.table(objects.Cluster)))

    model.deploy(app_spec(web=web))
    assert not confines(cluster()) and model.service("web").spec.container.apparmor_profile == ""
    allow(model, kind=Permission.KIND_UNCONFINED, limit=True)
    assert confines(cluster())
    with pytest.raises(Refused, match="fairway allow unconfined shop/web"):
        model.deploy(app_spec(web=web))
    allow(model, kind=Permission.KIND_UNCONFINED, app="shop", service="web")
    model.deploy(app_spec(web=web))
    assert model.service("web").spec.container.apparmor_profile == "unconfined"


def test_what_was_allowed_is_listed_and_taken_back() -> None:
    model = strict_hosts(("host-1", "host-2"))
    allow(model, kind=Permission.KIND_MOUNT, value="/srv", read_only=True)
    again = allow(model, kind=Permission.KIND_MOUNT, value="/srv/")
    assert not again.read_only, "a wider one takes its place"
    allow(model, "host-2", kind=Permission.KIND_MOUNT, value="/srv")
    views = [(view.permission.value, view.node) for view in permission_views(model.store)]
    assert views == [("/srv", ""), ("/srv", "host-2")]
    request = control.DisallowRequest(permission=Permission(kind=Permission.KIND_MOUNT, value="/srv"), node="host-2")
    reply, builder = run_plan(plan_disallow, Draft(model.store, 0, str), request)
    model.apply(builder)
    assert [view.node for view in reply.removed] == ["host-2"]
    assert len(permission_views(model.store)) == 1
    with pytest.raises(Refused, match="there is no permission for"):
        run_plan(plan_disallow, Draft(model.store, 0, str), request)


@pytest.mark.parametrize(
    "permission",
    [
        Permission(kind=Permission.KIND_MOUNT, value="srv"),
        Permission(kind=Permission.KIND_MOUNT, value="/srv\n/etc"),
        Permission(kind=Permission.KIND_DEVICE, value="/srv"),
        Permission(kind=Permission.KIND_DEVICE, value="/dev/../etc"),
        Permission(kind=Permission.KIND_CAPABILITY, value="FLY"),
        Permission(kind=Permission.KIND_PRIVILEGED, app="no app"),
        Permission(kind=Permission.KIND_PRIVILEGED, limit=True),
        Permission(),
    ],
)
def test_what_makes_no_sense_is_refused(permission: Permission) -> None:
    with pytest.raises(Refused):
        run_plan(
            plan_allow,
            Draft(strict_hosts().store, 5, str),
            control.AllowRequest(permission=permission),
            "operator/anna",
        )


def test_volumes_that_are_something_else_become_mounts() -> None:
    model = strict_hosts()

    def app(**options: str) -> control.AppSpec:
        found = app_spec(volumes=["data"], web=spec(mounts=[Mount(kind=Mount.KIND_VOLUME, source="data", target="/d")]))
        found.volumes["data"].driver_options.update(options)
        return found

    def mounted() -> Mount:
        return model.service("web").spec.container.mounts[0]

    with pytest.raises(Refused, match="fairway allow mount /srv/data"):
        model.deploy(app(type="none", o="bind", device="/srv/data"))
    with pytest.raises(Refused, match=r"fairway allow mount nfs://192\.0\.2\.9/export/a"):
        model.deploy(app(type="nfs", o="addr=192.0.2.9,ro", device=":/export/a"))
    allow(model, kind=Permission.KIND_MOUNT, value="nfs://192.0.2.9/export")
    model.deploy(app(type="nfs", o="addr=192.0.2.9,ro", device=":/export/a"))
    assert (mounted().kind, mounted().read_only, mounted().source) == (Mount.KIND_REMOTE, True, ":/export/a")
    model.deploy(app(type="tmpfs", o="size=64m,uid=5", device="tmpfs"))
    assert mounted() == Mount(kind=Mount.KIND_TMPFS, target="/d", tmpfs_size_bytes=64 << 20, options=["uid=5"])
    share = Mount(kind=Mount.KIND_REMOTE, source="//nas/films/new", file_system="cifs")
    assert remote_names(share) == ["cifs://nas/films/new"]
    for bad in ({"type": "ext4", "device": "/dev/sda"}, {"type": "nfs"}, {"kind": "x"}):
        with pytest.raises(Refused, match=r"volumes\.data\.driver_opts"):
            model.deploy(app(**bad))


def test_a_run_of_a_service_may_what_the_service_may() -> None:
    task = objects.Task(meta=objects.Meta(tenant="default"), app="shop", service="web-run-ab12")
    task.spec.job.once = True
    assert Requester.of(task) == WEB


def test_what_was_allowed_on_a_host_goes_with_it() -> None:
    model = strict_hosts(("host-1", "host-2"))
    for node in ("", "host-2"):
        allow(model, node, kind=Permission.KIND_MOUNT, value="/srv")
    model.apply(
        transaction_of(
            plan_remove_node, Draft(model.store, 0, str), control.RemoveNodeRequest(node="host-2", force=True)
        )
    )
    assert [view.node for view in permission_views(model.store)] == [""]
