"""Network file systems: what must be allowed, what is refused, and what the kernel is given."""

from __future__ import annotations

from pathlib import Path

import pytest

from daemon.state.permissions import required_access
from daemon.workloads.deploy.diff import spec_changes
from daemon.workloads.deploy.permission_checks import permission_warnings
from proto.control_pb2 import AppSpec
from proto.objects_pb2 import ContainerSpec, Mount, ServiceSpec
from proto.rules.container_rules import REMOTE_FILE_SYSTEMS
from runtime.model import BindMount
from runtime.oci.mounts import task_mounts
from spec.levels import needs_storage_level
from spec.problems import Diagnostics, KeyPath
from spec.volumes.options import mount_of, settle_volume_options, volume_options_problem
from spec.volumes.remotes import PROTOCOLS
from storage import mount_plan, remote_mounts
from storage.errors import InvalidMount, StorageFailure


def test_every_file_system_has_a_protocol() -> None:
    assert tuple(PROTOCOLS) == REMOTE_FILE_SYSTEMS


@pytest.mark.parametrize(
    ("kind", "device", "options", "names"),
    [
        ("nfs4", "a:/x/", "", "nfs://a/x"),
        ("nfs", "[2001:db8::1]:/", "", "nfs://2001:db8::1"),
        ("nfs", "a:/x", "addr=b,addr=c,mountaddr=d", "nfs://b/x nfs://c/x nfs://d/x"),
        ("cifs", "//a/x", "ip=b", "cifs://b/x"),
        ("smb3", r"//a\y/x", "addr=b", "cifs://b/y/x"),
        ("ceph", "a:3300,[2001:db8::1]:/x", "name=n,addr=c", "ceph://a/x ceph://2001:db8::1/x"),
        ("glusterfs", "a:v/x", "ro,acl,backup-volfile-servers=b:a", "glusterfs://a/v/x glusterfs://b/v/x"),
        ("nfs", "a:/x", "source=b:/y", "nfs://b/y"),
        ("nfs", ":/x", "addr=a,source=:/y,source=:/z", "nfs://a/z"),
        ("nfs", "a:/x", "sloppy,path=/y,target=/y,prefixpath=y", "nfs://a/x"),
        ("ceph", "a:/x", "source=b:/y,name=n", "ceph://b/y"),
        ("cifs", "//a/x", r"source=\\b\y\z", "cifs://b/y/z"),
        ("cifs", "//a/x", "source=//b/y,ip=c", "cifs://c/y"),
        ("cifs", "//a/x/y", r"unc=\\a\x,prefixpath=y", "cifs://a/x/y"),
        ("cifs", "//a/x/y", "unc=//a/x", "cifs://a/x/y"),
        ("smb3", "//a/x", "unc=//b/y", "cifs://a/x cifs://b/y"),
        ("cifs", "//a/x", "path=//a/y,target=//a/z,UNC=//b/x", "cifs://a/x cifs://a/y cifs://a/z cifs://b/x"),
        ("cifs", "//a/x/y", r"prefixpath=\z", "cifs://a/x/y cifs://a/x/z"),
        ("cifs", "//a/x", "path=/y", "cifs://a/x cifs://a/x/y"),
        ("cifs", "//a/x", "sep=;ip=b", "cifs://b/x"),
        ("cifs", "//a/x", "ro,sep=#user=u#source=//b/y,addr=c", "cifs://c/y"),
        ("cifs", "//a/x", "sep=;password=p,ip=b", "cifs://a/x"),
        ("cifs", "//a/x", "sep=,IP=b", "cifs://b/x"),
    ],
)
def test_every_server_needs_a_permission(kind: str, device: str, options: str, names: str) -> None:
    container = ContainerSpec(mounts=[mount_of({"type": kind, "device": device, "o": options})])
    assert [ask.value for ask in required_access(container)] == names.split()
    assert needs_storage_level(ServiceSpec(container=container)) == (kind in ("smb3", "ceph", "glusterfs"))


@pytest.mark.parametrize(
    ("kind", "device", "option", "says"),
    [
        ("nfs", ":/x", "rw", "addr=SERVER"),
        ("nfs", "//a/allowed/b:/other", "addr=a", "needs SERVER:/PATH"),
        ("nfs", ":/other", "addr=a/allowed", "no name or address"),
        ("nfs", "a:/x", "source=b:/y/../z", "without '..'"),
        ("cifs", r"//a/x/y\..\..", "rw", "without '..'"),
        ("cifs", "//a/x", "sep=;ip=b/y", "no name or address"),
        ("cifs", "//a/x", r"prefixpath=..\y", "without '..'"),
        ("smb3", "//a/x", "unc=//a", "needs //SERVER/SHARE"),
        ("ceph", "a:/x", "sep=;mon_addr=b", "say that in device"),
        ("glusterfs", "a:/v", "sep=;log-file=/file", "log-file is not"),
        ("ceph", "a:/x", "mon_addr=b", "say that in device"),
        ("ceph", "a:/x", "secretfile=/key", "file of the host"),
        ("glusterfs", "/a.vol", "rw", "needs SERVER:/VOLUME"),
        ("glusterfs", "a:/v", "log-file=/file", "log-file is not"),
        ("glusterfs", "a:/v", "backup-volfile-servers=/a.sock", "no name or address"),
        ("glusterfs", "a:/v", "entry-timeout", "wrong value"),
    ],
)
def test_deploy_and_host_refuse_what_could_reach_further(kind: str, device: str, option: str, says: str) -> None:
    assert says in volume_options_problem({"type": kind, "device": device, "o": option})
    with pytest.raises(InvalidMount, match=says):
        mount_plan.plan([Mount(kind=Mount.KIND_REMOTE, file_system=kind, source=device, target="/t", options=[option])])


@pytest.mark.parametrize(
    ("kind", "device", "options", "given"),
    [
        ("nfs", "192.0.2.1:/x", "soft,ro,_netdev", ("192.0.2.1:/x", "soft,addr=192.0.2.1", 7)),
        ("smb3", "//a/x", "ip=192.0.2.1,password=a=b", ("//a/x", "ip=192.0.2.1,password=a=b", 6)),
        ("ceph", "a..b,192.0.2.1,[2001:db8::1]:3300:/x", "name=n", ("192.0.2.1,[2001:db8::1]:3300:/x", "name=n", 6)),
        ("nfs", "a:/x", "source=192.0.2.1:/y,path=/z", ("192.0.2.1:/y", "addr=192.0.2.1", 6)),
        ("cifs", "//192.0.2.1/x", "unc=//b/y,prefixpath=z,target=//b/y", ("//192.0.2.1/x", "addr=192.0.2.1", 6)),
        ("cifs", "//a/x", "sep=;ip=192.0.2.1;ro;pass=p,ip=b", ("//a/x", "ip=192.0.2.1,pass=p,,ip=b", 7)),
        ("nfs", ":/x", "addr=192.0.2.1,exec,nofail,auto,x-systemd.automount,user,bg", (":/x", "addr=192.0.2.1", 6)),
        ("nfs", ":/x", "addr=192.0.2.1,noexec,exec,suid,dev,async,retry=2,comment=a", (":/x", "addr=192.0.2.1", 6)),
        ("nfs", ":/x", "addr=192.0.2.1,exec,noexec,lazytime", (":/x", "addr=192.0.2.1", 0x200000E)),
        ("cifs", "//a/x", "guest,ip=192.0.2.1", ("//a/x", "ip=192.0.2.1,username=", 6)),
        ("cifs", "//a/x", "guest,user=u,ip=192.0.2.1,users,noauto", ("//a/x", "user=u,ip=192.0.2.1", 6)),
    ],
)
def test_what_the_kernel_is_given(
    kind: str, device: str, options: str, given: tuple[str, str, int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = []
    monkeypatch.setattr(remote_mounts, "mount", lambda *arguments: calls.append(arguments))
    path = remote_mounts.mount_remote(tmp_path, "t", mount_plan.RemoteNeed(device, "/t", kind, (*options.split(","),)))
    assert calls == [(given[0], path, kind, *given[1:])]


@pytest.mark.parametrize(
    ("kind", "options", "says"),
    [
        ("cifs", "unc=//a/x,prefixpath=y,nofail,sep=;", ""),
        ("cifs", "unc=//b/x", "/t mounts //a/x/y: Linux ignores unc; put the share and folder into device"),
        ("cifs", "credentials=/file", "/t is mounted without credentials, which only mount.cifs reads"),
        ("nfs", "path=/z", "/t mounts a:/x/y: Linux ignores path"),
    ],
)
def test_a_deploy_warns_of_options_without_effect(kind: str, options: str, says: str) -> None:
    mount = mount_of({"type": kind, "device": "//a/x/y" if kind == "cifs" else "a:/x/y", "o": options})
    mount.target = "/t"
    warnings = list(permission_warnings(ServiceSpec(container=ContainerSpec(mounts=[mount]))))
    assert [each[: len(says)] for each in warnings] == ([says] if says else [])


@pytest.mark.parametrize("options", ["source=//b/y", "sep=;source=//b/y;password=p"])
def test_a_subpath_is_below_the_source_option(options: str) -> None:
    app = AppSpec(volumes={"v": {"driver_options": {"type": "cifs", "device": "//a/x", "o": options}}})
    app.services["s"].container.mounts.add(kind=Mount.KIND_VOLUME, source="v", target="/t", subpath="z")
    settled = settle_volume_options(app, KeyPath(Diagnostics()))
    assert [ask.value for ask in required_access(settled.services["s"].container)] == ["cifs://b/y/z"]


@pytest.mark.parametrize(
    ("kind", "options"),
    [("cifs", "password=open sesame"), ("cifs", "sep=;password=a,open sesame"), ("smb", "password=sesame")],
)
def test_a_refusal_quotes_no_password(kind: str, options: str) -> None:
    problem = volume_options_problem({"type": kind, "device": "//a/x", "o": options})
    assert problem and "sesame" not in problem


def test_a_plan_quotes_no_password() -> None:
    before, after = (
        ServiceSpec(container={"mounts": [mount_of({"type": "cifs", "device": "//a/x", "o": f"password={each}"})]})
        for each in ("sesame1", "sesame2")
    )
    reasons, _ = spec_changes(before, after)
    assert reasons and "sesame" not in str(reasons)


@pytest.mark.root
def test_a_failed_mount_points_to_the_log_of_the_kernel(tmp_path: Path) -> None:
    with pytest.raises(StorageFailure, match=r"Invalid argument; .*dmesg"):
        remote_mounts.mount_remote(tmp_path, "t", mount_plan.RemoteNeed("none", "/t", "tmpfs", ("unknown",)))


def test_the_runtime_is_told_the_restrictions() -> None:
    flags = remote_mounts.restrictions(mount_plan.RemoteNeed("a:/x", "/t", "nfs", ("noexec", "soft")))
    [entry] = task_mounts((BindMount(Path("/x"), "/t", read_only=True, flags=flags),), (), None)
    assert entry["options"][-4:] == ["ro", "nosuid", "nodev", "noexec"]


def test_a_host_without_a_gluster_client_says_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    for fuse, says in ((tmp_path, "install glusterfs-client"), (tmp_path / "fuse", "has no FUSE")):
        monkeypatch.setattr(remote_mounts, "_FUSE", fuse)
        with pytest.raises(StorageFailure, match=says):
            remote_mounts.mount_remote(tmp_path, "t", mount_plan.RemoteNeed("a:/v", "/t", "glusterfs"))
    assert not list((tmp_path / "t").iterdir())
