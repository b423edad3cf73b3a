"""What a host says of itself is believed only as far as it can harm nobody else."""

from __future__ import annotations

import os
import stat
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from daemon.agent.network.plan import NetworkView
from daemon.agent.tasks import etc_files
from daemon.agent.tasks.container import shim_group
from daemon.agent.tasks.etc_files import TaskFolders
from daemon.leader.distribution.host_state import HostStates
from daemon.leader.reports.plan import plan_reports
from daemon.node.host import view as host_view
from daemon.node.host.saved_view import SavedView
from daemon.server.fairwayd import keep_private
from daemon.state.draft import Draft
from daemon.state.permissions import LOG_RECEIVER, Requester, denied_access, required_access
from net.firewall.chains import fixed_chains
from proto import objects_pb2 as objects
from proto.host_pb2 import HostReport
from proto.process import umask
from proto.rules.container_rules import annotation_problem
from storage.mount_plan import VolumeNeed
from storage.volumes import LocalVolumes
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import transaction_of


def reported(model: ClusterModel, name: str, address: str) -> str:
    """What the cluster takes for the host's address after its report."""
    model.apply(
        transaction_of(
            plan_reports, Draft(model.store, model.now_unix_ms, str), [(f"node-{name}", HostReport(address=address))]
        )
    )
    node = model.store.get(objects.Node, f"node-{name}")
    assert node is not None
    return node.address


@pytest.mark.parametrize(
    "address",
    ["no address", "127.0.0.1", "0.0.0.0", "224.0.0.1", "169.254.3.4", "2001:db8::1", "10.112.1.1", "192.0.2.1"],
)
def test_an_address_that_would_cost_others_their_network_is_not_believed(address: str) -> None:
    model = ClusterModel(3)
    assert reported(model, "host-2", address) == "192.0.2.2"


def test_a_host_may_move_and_take_the_address_of_one_that_is_down() -> None:
    model = ClusterModel(3)
    assert reported(model, "host-2", "192.0.2.77") == "192.0.2.77"
    model.change_node("host-3", state=objects.NODE_STATE_DOWN)
    assert reported(model, "host-2", "192.0.2.3") == "192.0.2.3"


def test_hosts_leave_out_an_entry_that_they_cannot_read() -> None:
    """An earlier version may have stored one."""
    model = ClusterModel(3)
    model.change_node("host-2", address="no address")
    model.change_node("host-3", description=objects.NodeDescription(addresses=["none either"]))
    view = host_view.HostView()
    view.apply(HostStates(model.store).complete("node-host-1"))
    desired = NetworkView("node-host-1").desired(view)
    assert desired is not None
    assert [host.name for host in desired.hosts] == ["host-1", "host-3"]


def test_services_of_two_apps_never_share_a_shim() -> None:
    one, other = objects.Task(app="a", service="b-c"), objects.Task(app="a-b", service="c")
    assert shim_group(one) != shim_group(other)
    assert shim_group(objects.Task(app="a", service="b")) == shim_group(objects.Task(app="a", service="b"))


@pytest.mark.parametrize(
    "name", ["io.katacontainers.config.hypervisor.path", "dev.gvisor.spec.mount", "io.kubernetes.cri.container-type"]
)
def test_annotations_do_not_configure_a_runtime(name: str) -> None:
    assert annotation_problem(name)
    assert not annotation_problem("org.example.note")


def test_state_is_roots_alone_whatever_the_umask(tmp_path: Path) -> None:
    state = tmp_path / "state"
    state.mkdir(mode=0o755)
    keep_private(state)
    assert stat.S_IMODE(state.stat().st_mode) == 0o700
    trio.run(SavedView(state).save, host_view.HostView())
    assert stat.S_IMODE((state / "host-state.pb").stat().st_mode) == 0o600


def test_volumes_are_open_to_the_users_of_tasks_under_the_daemons_umask(tmp_path: Path) -> None:
    before = os.umask(umask.PRIVATE)
    try:
        with umask.usual_umask():
            (tmp_path / "for a task").mkdir()
        (tmp_path / "own").mkdir()
        (mount,) = trio.run(LocalVolumes(tmp_path / "volumes").prepare, "t", "shop", [VolumeNeed("", "/data")], {})
    finally:
        os.umask(before)
    made = (tmp_path / "for a task", tmp_path / "own", mount.source)
    assert [stat.S_IMODE(path.stat().st_mode) for path in made] == [0o755, 0o700, 0o755]


def test_files_that_a_task_may_write_to_are_not_in_memory(tmp_path: Path) -> None:
    folders = TaskFolders(tmp_path / "run", tmp_path / "state")
    (folders.notes / "t").mkdir(parents=True)
    assert folders.found("t") == folders.notes / "t"  # as an earlier version made them
    mounts = etc_files.write(folders.files / "t", "", "web", "192.0.2.1")
    assert {mount.source.parent for mount in mounts} == {folders.found("t")} == {folders.files / "t"}
    folders.remove("t")
    assert not any(tmp_path.glob("*/*"))


def test_operators_may_limit_where_logs_go_on_a_host() -> None:
    spec = objects.ContainerSpec(
        logging=objects.Logging(
            driver=objects.Logging.DRIVER_SYSLOG,
            options={"syslog-address": "tcp+tls://127.0.0.1:6514", "syslog-tls-key": "/etc/ssl/private/host.pem"},
        )
    )
    asker, limit = Requester("default", "shop", "web"), objects.Permission(kind=LOG_RECEIVER, limit=True)
    own = objects.HostPermissions()
    asked = required_access(spec)
    assert [ask.value for ask in asked] == ["tcp+tls://127.0.0.1:6514", "/etc/ssl/private/host.pem"]
    assert not denied_access(asked, asker, "node", own, [])
    assert denied_access(asked, asker, "node", own, [limit]) == list(asked)
    files = objects.Permission(kind=LOG_RECEIVER, value="/etc/ssl")
    assert denied_access(asked, asker, "node", own, [limit, files]) == [asked[0]]
    journal = objects.ContainerSpec(logging=objects.Logging(driver=objects.Logging.DRIVER_JOURNALD))
    elsewhere = objects.ContainerSpec(
        logging=objects.Logging(
            driver=objects.Logging.DRIVER_FLUENTD, options={"fluentd-address": "logs.example.org:24224"}
        )
    )
    assert not required_access(journal) and not required_access(elsewhere)


@pytest.mark.parametrize("allowed", [False, True])
def test_the_clouds_metadata_service_is_refused_to_tasks_unless_the_host_allows_it(allowed: bool) -> None:
    """By its rules alone: nothing is sent."""
    model = ClusterModel(1)
    view = host_view.HostView()
    view.apply(HostStates(model.store).complete("node-host-1"))
    desired = NetworkView("node-host-1", allowed).desired(view)
    assert desired is not None
    local = replace(desired.local, tunnel_address="10.112.1.1")
    rules = fixed_chains(desired.config, local, "fwx0", "fwt*", 0)["limits"].rules
    assert any(rule.comment == "the cloud's metadata service" for rule in rules) is not allowed
