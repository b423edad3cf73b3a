"""Tests of this source tree under user-mode Linux, which has cgroup v2, AppArmor, NFS and SMB.

The guest reads the source tree and its virtual environment from this machine, and cannot write to them. Its kernel has
no nftables for IP, so it cannot run a cluster.
"""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence
from pathlib import Path

from lab.trees import SOURCE
from tests.matrix import guests

SECONDS_MAX = 3600
# Those that depend on the kernel. The others, of images, registries and logs, would only take long.
RUNTIME = (
    *(f"tests/runtime/test_container_{name}.py" for name in ("groups", "life", "limits", "run")),
    *(f"tests/runtime/{name}" for name in ("containerd", "inside/test_usage.py", "oci", "test_sharing.py")),
)
VOLUMES = ("tests/matrix/trial_network_volumes.py",)
_PACKAGES = (
    *("apparmor", "busybox-static", "containerd", "crun", "iproute2", "kmod", "mount", "nfs-kernel-server"),
    *("procps", "python3", "runc", "samba", "tini"),
)
_MODULES = 'mkdir -p "$tree/usr/lib/modules"; cp -r /usr/lib/uml/modules/* "$tree/usr/lib/modules"'
# The script is process 1, and sets the guest up as systemd would. The tests must not be skipped for lack of AppArmor.
_START = """
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t securityfs securityfs /sys/kernel/security
mount -t cgroup2 -o nsdelegate,memory_recursiveprot cgroup2 /sys/fs/cgroup
mkdir -p /dev/pts /dev/shm /sys/fs/cgroup/init.scope
mount -t devpts devpts /dev/pts
mount -t tmpfs tmpfs /dev/shm
mount -t tmpfs tmpfs /run
mount --make-rshared /
ln -s /proc/self/fd /dev/fd
echo '+cpu +io +memory +pids' >/sys/fs/cgroup/cgroup.subtree_control
echo 0 >/sys/fs/cgroup/init.scope/cgroup.procs
echo 1073741816 >/proc/sys/fs/nr_open
ulimit -n 1073741816 # which containerd has on Debian 13
export FAIRWAY_GUEST=1 HYPOTHESIS_STORAGE_DIRECTORY=/tmp/hypothesis
depmod
modprobe -a overlay loop fuse ipv6
hostname guest
ip link set lo up
grep -q Y /sys/module/apparmor/parameters/enabled
"""


def run(tests: Sequence[str], folder: Path) -> dict[str, str]:
    """`tests`: arguments of pytest."""
    source = shlex.quote(str(SOURCE))
    pytest = [sys.executable, "-B", "-m", "pytest", "-p", "no:cacheprovider", "-v", "--tb=short", *tests]
    script = f"{_START}{guests.VERSIONS}mkdir -p {source}\nmount -t hostfs -r -o {source} none {source}\ncd {source}\n"
    disk = guests.disk(guests.tree("uml", "12", _PACKAGES), folder, script + f"{shlex.join(pytest)} | cat", _MODULES)
    machine = ["mem=2G", f"ubd0={disk}", f"uml_dir={folder}", "con=null", "con0=null,fd:1"]
    kernel = ["root=/dev/ubda", "rw", "quiet", "apparmor=1", "security=apparmor", "init=/script"]
    return guests.boot([["env", "TMPDIR=/dev/shm", "linux.uml", *machine, *kernel]], SECONDS_MAX)
