"""Network file systems: what must be allowed, what is refused, and what the kernel is given."""

from __future__ import annotations

from pathlib import Path

import pytest

from daemon.deploying.compose_level import says_storage
from daemon.orchestration.state.permissions import asks
from proto.objects_pb2 import ContainerSpec, Mount, ServiceSpec
from proto.rules.container_rules import REMOTE_FILE_SYSTEMS
from runtime.model import BindMount
from runtime.oci.mounts import task_mounts
from spec.volumes.options import mount_of, volume_options_problem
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
    ],
)
def test_every_server_needs_a_permission(kind: str, device: str, options: str, names: str) -> None:
    container = ContainerSpec(mounts=[mount_of({"type": kind, "device": device, "o": options})])
    assert [ask.value for ask in asks(container)] == names.split()
    assert says_storage(ServiceSpec(container=container)) == (kind in ("smb3", "ceph", "glusterfs"))


@pytest.mark.parametrize(
    ("kind", "device", "option", "says"),
    [
        ("nfs", ":/x", "rw", "addr=SERVER"),
        ("nfs", "//a/allowed/b:/other", "addr=a", "needs SERVER:/PATH"),
        ("nfs", ":/other", "addr=a/allowed", "no name or address"),
        ("nfs", "a:/x", "source=b:/y", "say that in device"),
        ("cifs", r"//a/x/y\..\..", "rw", "without '..'"),
        ("cifs", "//a/x", "sep=;ip=b", "say that in device"),
        ("smb3", "//a/x", "unc=//a/y", "say that in device"),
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
    ],
)
def test_what_the_kernel_is_given(
    kind: str, device: str, options: str, given: tuple[str, str, int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = []
    monkeypatch.setattr(remote_mounts, "mount", lambda *arguments: calls.append(arguments))
    path = remote_mounts.mount_remote(tmp_path, "t", mount_plan.RemoteNeed(device, "/t", kind, (*options.split(","),)))
    assert calls == [(given[0], path, kind, *given[1:])]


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
