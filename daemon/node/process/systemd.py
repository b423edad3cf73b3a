"""Sends the daemon's status and file descriptors to systemd, as sd_notify(3) datagrams to NOTIFY_SOCKET."""

from __future__ import annotations

import array
import contextlib
import logging
import os
import socket
from collections.abc import Collection
from pathlib import Path

import trio

logger = logging.getLogger(__name__)

SEND_S_MAX = 1.0
CALL_S_MAX = 5.0
UNINSTALLING = Path("/run/fairwayd.uninstalling")  # debian/prerm and install.sh write the daemon's process id here
_FIRST_DESCRIPTOR = 3  # sd_listen_fds(3)


def notify(state: str, *files: int) -> bool:
    """Sends `state` ("READY=1") with the descriptors `files`. Returns False if systemd did not start the daemon."""
    path = os.environ.get("NOTIFY_SOCKET")
    if not path:
        return False
    address = "\0" + path[1:] if path.startswith("@") else path
    rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", files))] if files else []
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
            channel.settimeout(SEND_S_MAX)
            channel.connect(address)
            channel.sendmsg([state.encode()], rights)
    except OSError as error:
        logger.warning("systemd was not told %s: %s", state.partition("\n")[0], error)
    return True


def booted_with_systemd() -> bool:
    """Returns whether this host was booted with systemd (sd_booted(3))."""
    return Path("/run/systemd/system").is_dir()


async def is_shutting_down() -> bool:
    """Returns whether systemd reports that the host is shutting down, or False if unknown."""
    if booted_with_systemd():
        with trio.move_on_after(CALL_S_MAX), contextlib.suppress(OSError):
            result = await trio.run_process(["systemctl", "is-system-running"], capture_stdout=True, check=False)
            return result.stdout.strip() == b"stopping"
    return False


def is_being_uninstalled() -> bool:
    """Returns whether this daemon is being stopped for an uninstall. A file naming another process is ignored."""
    with contextlib.suppress(OSError):
        return UNINSTALLING.read_bytes().strip() == b"%d" % os.getpid()
    return False


class DescriptorStore:
    """Has systemd keep the FIFOs of tasks open while the daemon is down (the unit's FileDescriptorStoreMax=).

    The FIFOs carry the tasks' output. systemd passes them through LISTEN_FDS to the next daemon, which keeps each open
    until it has finished reading it.
    """

    def __init__(self) -> None:
        # This process's descriptor for each name, or -1 if only systemd has it.
        self._kept: dict[str, int] = _inherited_descriptors()

    def keep(self, name: str, file: int) -> None:
        # Without FDPOLL=0, systemd would close a FIFO once all writers have closed it, which is when its unread data
        # must be kept.
        if name not in self._kept and notify(f"FDSTORE=1\nFDNAME={name}\nFDPOLL=0", file):
            self._kept[name] = -1

    def drop(self, name: str) -> None:
        file = self._kept.pop(name, None)
        if file is None:
            return
        notify(f"FDSTOREREMOVE=1\nFDNAME={name}")
        if file >= 0:
            with contextlib.suppress(OSError):
                os.close(file)

    def kept(self) -> Collection[str]:
        return self._kept.keys()


def _inherited_descriptors() -> dict[str, int]:
    """Returns the descriptors that systemd passed to this process, and hides them from its children."""
    count = os.environ.pop("LISTEN_FDS", "")
    names = os.environ.pop("LISTEN_FDNAMES", "")
    if os.environ.pop("LISTEN_PID", "") != str(os.getpid()) or not count.isdigit():
        return {}
    descriptors: dict[str, int] = {}
    for file, name in zip(range(_FIRST_DESCRIPTOR, _FIRST_DESCRIPTOR + int(count)), names.split(":"), strict=False):
        os.set_inheritable(file, False)
        if name in descriptors:
            os.close(file)
        else:
            descriptors[name] = file
    return descriptors


def detach_prefix(unit: str, *properties: str) -> list[str]:
    """Returns the prefix for a command that must outlive the daemon. Under systemd it becomes its own unit."""
    if "INVOCATION_ID" in os.environ and Path("/run/systemd/system").is_dir():
        settings = [f"--property={assignment}" for assignment in properties]
        return ["systemd-run", "--quiet", "--collect", f"--unit={unit}", *settings, "--"]
    return ["setsid", "--fork"]
