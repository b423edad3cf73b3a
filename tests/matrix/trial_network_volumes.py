"""Network volumes on real NFS and SMB servers, from `driver_opts` to a file that a container writes.

The servers change the kernel and the accounts of their machine, so this runs in a guest only:
`./run matrix --only 12-uml-volumes`.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import socket
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import trio

from daemon.agent.tasks.volumes import runtime_mount
from runtime.model import BindMount, LoadedImage, RuntimeSettings
from runtime.runtime import Runtime
from spec.volumes.options import mount_of
from spec.volumes.remotes import remote_names
from storage.errors import StorageFailure
from storage.mount_plan import RemoteNeed
from storage.volumes import LocalVolumes
from tests.runtime.conftest import containerd, drive, image, output_of, request_for, settings, until  # noqa: F401

pytestmark = [
    pytest.mark.root,
    pytest.mark.skipif("FAIRWAY_GUEST" not in os.environ, reason="runs in a guest of ./run matrix only"),
]

SERVED = Path("/srv")
LOGIN = "username=ana,password=s3cret"
_SMB = """
[global]
interfaces = lo
bind interfaces only = yes
map to guest = Bad User
load printers = no
disable spoolss = yes
[one]
path = /srv/one
read only = no
[two]
path = /srv/two
read only = no
[public]
path = /srv/public
read only = no
guest ok = yes
"""
_START = """
ulimit -n 20000 # rpcbind sizes a table by it
for share in one two public; do mkdir -p /srv/$share/below; done
chmod -R 777 /srv
useradd ana; printf 's3cret\\ns3cret\\n' | smbpasswd -sa ana
useradd bo; printf 'a,b\\na,b\\n' | smbpasswd -sa bo
mkdir -p /run/samba
install -d -o _rpc /run/rpcbind
smbd --daemon
modprobe nfsd
mount -t nfsd nfsd /proc/fs/nfsd
rpcbind
timeout 60 sh -c 'until rpcinfo -p 127.0.0.1 >/dev/null; do sleep 1; done'
exportfs -o rw,no_root_squash,no_subtree_check,fsid=1 127.0.0.1:/srv/one
exportfs -o rw,no_root_squash,no_subtree_check,fsid=2 127.0.0.1:/srv/two
rpc.mountd
rpc.nfsd --grace-time 10 --lease-time 10 2
"""


@pytest.fixture(scope="module", autouse=True)
def servers() -> None:
    """They end with the guest."""
    Path("/etc/samba/smb.conf").write_text(_SMB)
    subprocess.run(["sh", "-ec", _START], stdin=subprocess.DEVNULL, check=True, timeout=300)

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", 445)) == 0

    trio.run(until, listens, 120)


@pytest.fixture
def volumes(tmp_path: Path) -> Iterator[LocalVolumes]:
    yield LocalVolumes(tmp_path / "volumes")
    assert str(tmp_path / "volumes") not in Path("/proc/self/mountinfo").read_text()


@contextlib.asynccontextmanager
async def mounted(volumes: LocalVolumes, kind: str, device: str, options: str) -> AsyncIterator[BindMount]:
    """At /mnt of a task."""
    mount = mount_of({"type": kind, "device": device, "o": options})
    need = RemoteNeed(mount.source, "/mnt", mount.file_system, tuple(mount.options), mount.read_only)
    task_id = secrets.token_hex(4)
    try:
        (prepared,) = await volumes.prepare(task_id, "app", [need], {})
        made = runtime_mount(prepared, "")
        assert isinstance(made, BindMount)
        yield made
    finally:
        await volumes.release(task_id)


@pytest.mark.parametrize(
    ("kind", "device", "options", "folder"),
    [
        ("nfs", ":/srv/one", "addr=127.0.0.1,nfsvers=3,nolock", "one"),
        ("nfs", ":/srv/one", "addr=localhost,nfsvers=4", "one"),
        ("nfs", "localhost:/srv/one", "", "one"),
        ("nfs", "localhost:/srv/one/below", "vers=4.1,soft,timeo=100", "one/below"),
        ("nfs4", "127.0.0.1:/srv/two", "vers=4.2", "two"),
        ("nfs4", "localhost:/srv/one", "defaults,exec,nofail,auto,_netdev,x-systemd.automount,bg,retry=2", "one"),
        ("nfs4", "localhost:/srv/one", "user,comment=a,noatime,nodiratime,sync,dirsync,lazytime,suid,dev", "one"),
        ("nfs4", "localhost:/srv/one", "source=localhost:/srv/two", "two"),
        ("nfs4", "localhost:/srv/one", "path=/srv/two,target=/srv/two,prefixpath=below", "one"),
        ("cifs", "//127.0.0.1/one", LOGIN, "one"),
        ("cifs", "//localhost/one/below", f"{LOGIN},vers=3.0,uid=1000,file_mode=0660", "one/below"),
        ("cifs", r"\\files\two", "addr=127.0.0.1,user=ana,pass=s3cret,vers=2.1", "two"),
        ("smb3", "//localhost/one", f"{LOGIN},vers=3.1.1,seal", "one"),
        ("cifs", "//localhost/public", "guest", "public"),
        ("cifs", "//localhost/public", "guest,username=nobody-known", "public"),
        ("cifs", "//localhost/one", f"{LOGIN},nofail,noauto,exec,_netdev,users,x-systemd.automount", "one"),
        ("cifs", "//localhost/one", f"{LOGIN},source=//localhost/two", "two"),
        ("cifs", "//localhost/one/below", rf"{LOGIN},unc=\\localhost\one,prefixpath=below", "one/below"),
        ("cifs", "//localhost/one", f"{LOGIN},unc=//localhost/two", "one"),
        ("cifs", "//localhost/one", f"{LOGIN},path=//localhost/two,target=//localhost/two", "one"),
        ("cifs", "//localhost/one", f"{LOGIN},prefixpath=below", "one"),
        ("cifs", "//localhost/one", "sep=;username=bo;password=a,b;vers=3.0", "one"),
    ],
)
def test_a_write_arrives_in_a_folder_that_needed_a_permission(
    volumes: LocalVolumes, kind: str, device: str, options: str, folder: str
) -> None:
    name = secrets.token_hex(4)

    async def main() -> None:
        async with mounted(volumes, kind, device, options) as mount:
            (mount.source / name).write_text("written")

    trio.run(main)
    assert [(path, path.read_text()) for path in SERVED.rglob(name)] == [(SERVED / folder / name, "written")]
    asked = remote_names(mount_of({"type": kind, "device": device, "o": options}))
    assert any(each.endswith(f"/{folder}") for each in asked)


@pytest.mark.parametrize("option", ["unc=//127.0.0.1/two", "prefixpath=below"])
def test_linux_itself_ignores_unc_and_prefixpath(tmp_path: Path, option: str) -> None:
    name = secrets.token_hex(4)
    options = f"ip=127.0.0.1,{LOGIN},{option}"
    subprocess.run(["mount", "-i", "-t", "cifs", "-o", options, "//127.0.0.1/one", tmp_path], check=True)
    try:
        (tmp_path / name).touch()
    finally:
        subprocess.run(["umount", tmp_path], check=True)
    assert list(SERVED.rglob(name)) == [SERVED / "one" / name]


@pytest.mark.parametrize(
    ("kind", "device", "options", "words"),
    [
        ("nfs4", "localhost:/srv/one", "frobnicate", "Invalid argument.*dmesg"),
        ("cifs", "//localhost/one", f"{LOGIN},frobnicate", "Invalid argument.*dmesg"),
        ("nfs4", "localhost:/srv/none", "", "No such file"),
        ("cifs", "//localhost/none", LOGIN, "No such file"),
        ("cifs", "//localhost/one", "username=ana,password=s3cret-not", "Permission denied"),
        ("cifs", "//localhost/one", "guest", "Permission denied"),
    ],
)
def test_a_mount_that_fails_says_why_without_the_password(
    volumes: LocalVolumes, kind: str, device: str, options: str, words: str
) -> None:
    async def main() -> None:
        async with mounted(volumes, kind, device, options):
            pass

    with pytest.raises(StorageFailure, match=words) as failed:
        trio.run(main)
    assert device in str(failed.value) and "s3cret" not in str(failed.value)


@pytest.mark.parametrize(
    ("kind", "device", "options"), [("nfs4", "localhost:/srv/one", "hard"), ("cifs", "//localhost/one", LOGIN)]
)
def test_containers_share_a_volume_and_keep_its_flags(
    settings: RuntimeSettings,  # noqa: F811
    image: LoadedImage,  # noqa: F811
    volumes: LocalVolumes,
    kind: str,
    device: str,
    options: str,
) -> None:
    name = secrets.token_hex(4)

    async def body(runtime: Runtime) -> None:
        async def run(mount: BindMount, script: str) -> tuple[int, str]:
            return await output_of(runtime, request_for(image, "sh", "-c", script, mounts=(mount,), confined=True))

        async with (
            mounted(volumes, kind, device, options) as writer,
            mounted(volumes, kind, device, f"{options},ro,noexec") as reader,
        ):
            assert await run(writer, f"echo written >/mnt/{name}") == (0, "")
            status, text = await run(reader, f"cat /mnt/{name}; grep ' /mnt ' /proc/self/mountinfo; touch /mnt/other")
            lines = text.splitlines()
            assert status != 0 and "written" in lines and "Read-only file system" in text
            flags = next(line for line in lines if " /mnt " in line).split()[5].split(",")
            assert {"ro", "nosuid", "nodev", "noexec"} <= set(flags)
            assert await run(writer, f"echo again >>/mnt/{name}") == (0, "")

    drive(settings, body, seconds=600)
    assert (SERVED / "one" / name).read_text() == "written\nagain\n"
