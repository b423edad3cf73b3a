"""Defines and loads the default AppArmor profile for containers.

The profile limits what a container's root can do to the host with the container's capabilities. Its syntax is
described in apparmor.d(5).
"""

from __future__ import annotations

import logging
import shutil
import subprocess
from pathlib import Path

log = logging.getLogger(__name__)

PROFILE = "fairway-default"
TEXT = f"""\
profile {PROFILE} flags=(attach_disconnected, mediate_deleted) {{
  capability,
  dbus,
  file,
  network,
  umount,
  unix,

  # Programs of the host may end and trace its processes; these reach only one another.
  signal (receive),
  signal (send) peer={PROFILE},
  ptrace (readby, tracedby),
  ptrace (read, trace) peer={PROFILE},
  # On Ubuntu's kernels, processes of exec and of health checks have the label PROFILE//&unconfined.
  signal (send) peer={PROFILE}//&*,
  ptrace (read, trace) peer={PROFILE}//&*,

  # With CAP_SYS_ADMIN it could mount the host's disks or control groups.
  deny mount,
  deny pivot_root,

  # Settings of the whole kernel, wherever a mount makes them writable.
  deny /proc/{{acpi,bus,fs,irq,scsi,sys}}/** wkl,
  deny /proc/{{kcore,sysrq-trigger}} rwkl,
  deny /sys/{{block,bus,class,dev,devices,firmware,hypervisor,kernel,module,power}}/** wkl,
  deny /sys/fs/[^c]*/** wkl,
  deny /sys/{{devices/virtual/powercap,firmware,kernel/security}}/** rwkl,
}}
"""
PARSER = "apparmor_parser"
FOLDERS = "/usr/sbin:/sbin:/usr/bin:/bin"
LOAD_S_MAX = 20.0
LOADED = Path("/sys/kernel/security/apparmor/profiles")  # one line per profile: "NAME (MODE)"


def load() -> str:
    """Loads the profile into the kernel and returns its name, or "" on failure. Blocks."""
    parser = shutil.which(PARSER, path=FOLDERS)
    if parser is None:
        problem = f"the program {PARSER} is not installed (Debian package: apparmor)"
    else:
        try:
            command = [parser, "--replace", "--skip-cache"]
            result = subprocess.run(
                command, input=TEXT, capture_output=True, text=True, timeout=LOAD_S_MAX, check=False
            )
            problem = result.stderr.strip() if result.returncode else ""
        except (OSError, subprocess.SubprocessError) as error:
            problem = str(error)
    if not problem or _is_loaded():
        return PROFILE
    log.warning("containers have no AppArmor profile: %s", problem)
    return ""


def _is_loaded() -> bool:
    try:
        return any(line.startswith(f"{PROFILE} (") for line in LOADED.read_text().splitlines())
    except OSError:
        return False


def confines(process_id: int) -> bool:
    """Returns whether a process runs under the profile."""
    for name in ("apparmor/current", "current"):
        try:
            return Path(f"/proc/{process_id}/attr/{name}").read_text().startswith((f"{PROFILE} (", f"{PROFILE}//&"))
        except OSError:
            continue
    return False
