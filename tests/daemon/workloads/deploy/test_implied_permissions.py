"""Permissions for what a service gets without naming it, for debugging, and for Fairway's own folders."""

from __future__ import annotations

from typing import Any

import pytest

from daemon.node.config.sections import Config
from daemon.node.errors import Refused
from daemon.state.permissions import Requester, denied_access, required_access
from daemon.workloads.commands.own_folders import mount_warnings
from daemon.workloads.deploy.implied_permissions import check_debug
from proto import objects_pb2 as objects
from proto.objects_pb2 import Permission, Ulimit
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel, app_spec, service_spec
from tests.daemon.permissions import allow, bind, make_strict, spec, strict_hosts

PID, IPC, NETWORK = {"sharing": {"processes": "main"}}, {"sharing": {"ipc": "main"}}, {"network_of": "main"}


def sidecar(**fields: Any) -> objects.ServiceSpec:
    found = spec(**fields)
    if found.container.network_of:
        del found.networks[:]
    return found


def with_owner_allowed(*hosts: str) -> ClusterModel:
    model = strict_hosts(hosts or ("host-1",))
    for name in ("PRIVILEGED", "HOST_NETWORK", "HOST_PROCESSES", "HOST_IPC", "MOUNT"):
        allow(model, kind=f"KIND_{name}", value="/srv", app="shop", service="main")
    return model


@pytest.mark.parametrize(
    ("owner", "joins", "command"),
    [
        ({"host_processes": True}, PID, "host-pid shop/side"),
        ({"host_network": True}, NETWORK, "host-network shop/side"),
        ({"host_ipc": True}, IPC, "host-ipc shop/side"),
        ({"privileged": True}, PID, "privileged shop/side"),
        ({"host_network": True}, PID, "host-network shop/side"),
        ({"mounts": [bind("/srv")]}, PID, "mount /srv --app shop"),
        ({"privileged": True, "host_processes": True, "host_ipc": True}, NETWORK, ""),
        ({"host_network": True, "mounts": [bind("/srv")]}, IPC, ""),
    ],
)
def test_joining_asks_for_what_it_gives(owner: dict[str, Any], joins: dict[str, Any], command: str) -> None:
    model, app = with_owner_allowed(), app_spec(main=spec(**owner), side=sidecar(**joins))
    if not command:
        model.deploy(app)
        return
    with pytest.raises(Refused, match=rf"service side wants to .*, by joining main\n(.|\n)*fairway allow {command}$"):
        model.deploy(app)


def test_joining_needs_the_permission_on_every_host_that_may_run_the_owner() -> None:
    model = with_owner_allowed("host-1", "host-2")
    app = app_spec(main=spec(host_processes=True), side=sidecar(**PID))
    allow(model, "host-1", kind=Permission.KIND_HOST_PROCESSES, app="shop", service="side")
    with pytest.raises(Refused, match="fairway allow host-pid shop/side"):
        model.deploy(app)
    app.services["main"].constraints.append("node.hostname==host-1")
    model.deploy(app)


def test_a_service_that_already_joins_gets_a_warning_unless_the_cluster_is_strict() -> None:
    model, app = with_owner_allowed(), app_spec(main=spec(host_processes=True), side=sidecar(**PID))
    model.deploy(app_spec(main=spec(), side=sidecar(**PID)))
    with pytest.raises(Refused, match="host-pid shop/side"):
        model.deploy(app)
    stored = objects.Service()  # as an earlier version left it
    stored.CopyFrom(model.service("main"))
    stored.spec.container.host_processes = True
    model.apply(TransactionBuilder().update(stored))
    assert any("`fairway allow host-pid shop/side`" in each for each in model.deploy(app).warnings)
    make_strict(model)
    with pytest.raises(Refused, match="host-pid shop/side"):
        model.deploy(app)


@pytest.mark.parametrize(
    ("name", "limit", "capability"),
    [
        ("rtprio", 1, "SYS_NICE"),
        ("rtprio", 0, ""),
        ("nice", 40, "SYS_NICE"),
        ("nice", 20, ""),
        ("memlock", -1, "IPC_LOCK"),
        ("memlock", 1 << 40, "IPC_LOCK"),
        ("memlock", 64 << 20, ""),
        ("nofile", -1, ""),
        ("pids", -1, "SYS_RESOURCE"),
        ("pids", 4_000_000, "SYS_RESOURCE"),
        ("pids", 10_000, ""),
    ],
)
def test_limits_that_can_starve_a_host_count_as_capabilities(name: str, limit: int, capability: str) -> None:
    web = spec(ulimits=[Ulimit(name=name, soft=0, hard=limit)] if name != "pids" else [])
    web.resources.pids_limit = limit if name == "pids" else 0
    strict_hosts().deploy(app_spec(web=web))
    model = strict_hosts()
    allow(model, kind=Permission.KIND_CAPABILITY, limit=True)
    if capability:
        with pytest.raises(Refused, match=f"fairway allow capability {capability} --app shop/web"):
            model.deploy(app_spec(web=web))
        allow(model, kind=Permission.KIND_CAPABILITY, value=capability)
    model.deploy(app_spec(web=web))


def logging_to(address: str, **options: str) -> objects.ServiceSpec:
    """Only planned: nothing is sent."""
    otlp = address.startswith("http")
    driver, key = ("DRIVER_OTLP", "otlp-endpoint") if otlp else ("DRIVER_SYSLOG", "syslog-address")
    return spec(logging={"driver": driver, "options": {key: address, **options}})


@pytest.mark.parametrize(
    "address",
    [
        *(f"tcp://{host}:514" for host in ("127.1", "2130706433", "0x7f.1", "0177.0.0.1", "0", "127.0.0.1.")),
        *(f"tcp://{host}:514" for host in ("[::ffff:127.0.0.1]", "[::ffff:0:0]", "[::1%lo]", "LocalHost.")),
        "tcp://\uff11\uff12\uff17\u30021:514",
        *(f"udp://{host}:514" for host in ("192.0.2.1", "192.0.513", "[::ffff:c000:201]", "[2001:db8:0::1]")),
        *("http://169.254.7.7", "http://127.0.0.1:2375/dev/log"),
    ],
)
def test_every_spelling_of_a_receiver_on_a_host_needs_the_permission(address: str) -> None:
    model = ClusterModel(0)
    model.add_node("host-1", description=objects.NodeDescription(addresses=["192.0.2.1", "2001:db8::1"]))
    allow(model, kind=Permission.KIND_LOG_RECEIVER, limit=True)
    model.deploy(app_spec(web=logging_to("tcp://192.0.2.2:514")))
    with pytest.raises(Refused, match="fairway allow log-receiver"):
        model.deploy(app_spec(web=logging_to(address)))


@pytest.mark.parametrize("path", ["/etc/ssl/logs/../private/key", "/etc/ssl/logs/a://../../private/key"])
def test_a_certificate_for_logs_cannot_leave_its_allowed_folder(path: str) -> None:
    asked = required_access(logging_to("tcp+tls://192.0.2.2", **{"syslog-tls-key": path}).container)
    permissions = [
        Permission(kind="KIND_LOG_RECEIVER", **each) for each in ({"limit": True}, {"value": "/etc/ssl/logs"})
    ]
    assert denied_access(asked, Requester("default", "shop", "web"), "node", None, permissions)


def test_debugging_among_the_processes_of_the_host_needs_the_capability() -> None:
    model = with_owner_allowed()
    allow(model, kind=Permission.KIND_HOST_PROCESSES, app="shop", service="side")
    model.deploy(app_spec(main=spec(host_processes=True), side=sidecar(**PID), web=service_spec()))

    def debug(name: str) -> None:
        task = objects.Task(meta={"tenant": "default"}, app="shop", service=name, spec=model.service(name).spec)
        task.node_id = next(iter(model.store.table(objects.Node))).meta.id
        check_debug(model.store, task)

    debug("main")
    allow(model, kind=Permission.KIND_CAPABILITY, limit=True)
    debug("web")
    for name in ("main", "side"):
        with pytest.raises(Refused, match=f"fairway allow capability SYS_PTRACE --app shop/{name}"):
            debug(name)
    allow(model, kind=Permission.KIND_CAPABILITY, value="SYS_PTRACE", app="shop")
    debug("side")


def test_a_strict_cluster_debugs_no_task_whose_permission_is_gone() -> None:
    model = strict_hosts()
    task = objects.Task(meta={"tenant": "default"}, app="shop", service="main", spec=spec(privileged=True))
    check_debug(model.store, task)
    make_strict(model)
    with pytest.raises(Refused, match="fairway allow privileged shop/main"):
        check_debug(model.store, task)


@pytest.mark.parametrize(
    ("path", "says"),
    [
        ("/var/lib", "the cluster key"),
        ("/", "the cluster key"),
        ("/var/lib/fairway/identity", "the cluster key"),
        ("/var/lib/fairway/volumes/a", "data of volumes"),
        ("/var/run", "socket of fairwayd"),
        ("/run/containerd/containerd.sock", "containerd"),
        ("/var/lib/containerd", "containerd"),
        ("/run/fairway-proxy", "TLS keys"),
        ("/etc", "settings"),
        ("/var/lib/fairway-old", ""),
        ("/srv", ""),
        ("nfs://a/var/lib", ""),
    ],
)
def test_allowing_a_path_around_the_folders_of_fairway_warns(path: str, says: str) -> None:
    warnings = mount_warnings(Permission(kind=Permission.KIND_MOUNT, value=path, read_only=True), Config())
    assert bool(warnings) == bool(says) and says in "".join(warnings)
