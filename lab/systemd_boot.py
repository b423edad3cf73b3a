"""Boots systemd as the init of a lab host (a host simulated with namespaces), isolated from the real machine.

systemd gets its own devices and cgroups. It can write only the network's sysctls, and lacks the
capabilities to reboot, load modules or set the clock. `systemctl poweroff` stops only the lab host.
"""

from __future__ import annotations

import contextlib
import os
import stat
import subprocess
from pathlib import Path
from typing import NoReturn

from lab import cgroups, system_calls

_NEW_CGROUP = 0x02000000  # <linux/sched.h>
_MOUNT_SECONDS_MAX = 30
_DEVICES = ("null", "zero", "full", "random", "urandom", "tty", "net/tun")
_DROPPED_CAPABILITIES = (
    "-sys_boot,-sys_module,-sys_time,-sys_rawio,-syslog,-wake_alarm,-audit_control,-audit_read,-mac_admin"
)
_MASKED_UNITS = (
    *("systemd-sysctl.service", "systemd-binfmt.service", "proc-sys-fs-binfmt_misc.automount"),
    *("systemd-random-seed.service", "systemd-modules-load.service", "dev-hugepages.mount", "getty.target"),
    *("timers.target", "e2scrub_reap.service", "systemd-firstboot.service"),
    *("systemd-remount-fs.service", "systemd-repart.service", "systemd-pstore.service"),
    *("docker.service", "docker.socket", "firewalld.service", "ufw.service", "ssh.service", "unbound.service"),
    *("unbound-resolvconf.service", "sys-fs-fuse-connections.mount"),
)
_MOUNTS = """
umount --lazy /sys
mount -t sysfs -o ro sysfs /sys
mount --bind /proc/sys /proc/sys
mount --bind /proc/sys/net /proc/sys/net
mount -o remount,bind,ro /proc/sys
[ ! -e /proc/sysrq-trigger ] || mount --bind -o ro /proc/sysrq-trigger /proc/sysrq-trigger
mkdir /dev/pts
mount -t devpts -o newinstance,ptmxmode=0666 devpts /dev/pts
ln -s pts/ptmx /dev/ptmx
"""


def boot(cgroup_parent: str) -> NoReturn:
    """Replaces this process with systemd. Call it within the host's namespaces and root."""
    hierarchies = [root for root in cgroups.hierarchies() if not root.is_symlink()]
    unified = {root for root in hierarchies if (root / "cgroup.subtree_control").exists()}
    for root in hierarchies:
        _join(root, Path(cgroup_parent.lstrip("/"), "system"))
    system_calls.unshare(_NEW_CGROUP)
    _mount_private_dev()
    subprocess.run(["sh", "-ec", _MOUNTS], check=True, timeout=_MOUNT_SECONDS_MAX)
    hybrid = len(hierarchies) > 1
    if hybrid:
        system_calls.mount("tmpfs", "/sys/fs/cgroup", "tmpfs", 0, "mode=755")
    for root in hierarchies:
        root.mkdir(exist_ok=True)
        if root in unified:
            system_calls.mount("cgroup2", str(root), "cgroup2")
        else:
            system_calls.mount("cgroup", str(root), "cgroup", 0, root.name.replace("systemd", "none,name=systemd"))
    for unit in _MASKED_UNITS:
        with contextlib.suppress(FileExistsError):
            Path("/etc/systemd/system", unit).symlink_to("/dev/null")
    Path("/usr/sbin/policy-rc.d").unlink(missing_ok=True)  # packages start their services, as on a server
    command = ["setpriv", f"--bounding-set={_DROPPED_CAPABILITIES}", "/lib/systemd/systemd", "--unit=multi-user.target"]
    if hybrid:
        command += ["systemd.unified_cgroup_hierarchy=0", "SYSTEMD_CGROUP_ENABLE_LEGACY_FORCE=1"]
    os.execve("/usr/bin/setpriv", command, {"container": "fairway-lab"})  # noqa: S606 deliberately without a shell


def _join(root: Path, group: Path) -> None:
    """Joins a cgroup. Raises OSError on failure, since systemd would then take over the machine's cgroups."""
    folder = root
    for part in group.parts:
        folder /= part
        folder.mkdir(exist_ok=True)
        if root.name == "cpuset":
            for name in ("cpuset.cpus", "cpuset.mems"):
                (folder / name).write_text((root / name).read_text())
    (folder / "cgroup.procs").write_text("0")


def _mount_private_dev() -> None:
    numbers = {path: path.stat().st_rdev for name in _DEVICES if (path := Path("/dev", name)).exists()}
    system_calls.unmount("/dev", system_calls.UNMOUNT_DETACH)
    system_calls.mount("tmpfs", "/dev", "tmpfs", system_calls.MOUNT_NO_SUID, "mode=755")
    for path, number in numbers.items():
        path.parent.mkdir(exist_ok=True)
        os.mknod(path, stat.S_IFCHR, number)
        path.chmod(0o666)
