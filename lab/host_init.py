"""Acts as a lab host's init: sets up its namespaces and keeps its daemons running.

`python -m lab.host_init SETUP.json` forks PID 1 of new PID, mount, UTS, IPC and network namespaces. Once the mounts and
host name are set up, it prints that process's PID on the machine and exits. The new init waits for a line on standard
input, which signals that the network is connected. It then starts the daemons in order and restarts them like systemd's
Restart=always.

Killing it simulates a power cut, since the kernel kills the whole namespace. It uses only the standard library, to stay
small.

A lab is a test cluster on one machine. Here "the host" is one simulated host, and "the machine" is the real computer.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

from lab import cgroups, system_calls, systemd_boot
from lab.descriptor_store import DescriptorStore
from lab.layout import SWITCH_ADDRESS

# The v2 controllers of a hybrid cgroup setup. Labs do not use them, and crun refuses to run if it sees any.
_HYBRID_CONTROLLERS = Path("/sys/fs/cgroup/unified/cgroup.controllers")
RESTART_SECONDS_MIN = 0.1
RESTART_SECONDS_MAX = 5.0
BACKOFF_RESET_SECONDS = 10.0  # a run longer than this resets the restart delay
READY_SECONDS_MAX = 15.0
LOG_BYTES_MAX = 64 << 20
LOG_CHECK_SECONDS = 10.0
NOTIFY_SOCKET = "/run/.notify"
SETUP_FILE = "setup.json"  # in the same folder as `HostSetup.process_file`
LAB_PROGRAMS = "/run/.lab-bin"  # first on a host's PATH
_NEW_NAMESPACES = (
    system_calls.NEW_MOUNT | system_calls.NEW_UTS | system_calls.NEW_IPC | system_calls.NEW_PID | system_calls.NEW_NET
)
_OVERLAID = ("/etc", "/var/lib", "/var/log")  # writes there stay in memory and end with the host
_EMPTIED = ("/boot", "/var/lib/apt/lists")  # hides the machine's pending updates from its hosts


@dataclass(frozen=True)
class DaemonSetup:
    """Describes a program that the host keeps running."""

    name: str
    command: list[str]
    log: str  # on the host
    ready_path: str = ""  # the next daemon starts once this path exists, or at once if it is empty
    stores: bool = False  # whether init keeps its file descriptors open across restarts, like systemd's FDSTORE
    oom_score_adj: int = 0  # as in its systemd unit; applied if the kernel permits


@dataclass(frozen=True)
class HostSetup:
    """Holds the configuration of a host's init, stored as JSON."""

    hostname: str
    cgroup_parent: str
    binds: dict[str, str]  # path on the host -> folder on the machine
    daemons: list[DaemonSetup]
    process_file: str  # a file on the machine that maps daemon names to their PIDs in the host
    tree: str = ""  # the host's root file system, as a folder on the machine; empty means the machine's own
    commands: list[list[str]] = field(default_factory=list)  # run at each start of the host, before its daemons
    on_reboot: list[str] = field(default_factory=list)  # run on the machine when the host asks for a reboot
    systemd: bool = False  # boot systemd from `tree` instead of running `daemons`

    def to_json(self) -> str:
        return json.dumps(dataclasses.asdict(self), indent=2)

    @staticmethod
    def from_json(text: str) -> HostSetup:
        value = json.loads(text)
        value["daemons"] = [DaemonSetup(**daemon) for daemon in value["daemons"]]
        return HostSetup(**value)


@dataclass
class _Daemon:
    setup: DaemonSetup
    process: subprocess.Popen[bytes] | None = None
    started: float = 0.0
    start_at: float = 0.0
    delay_seconds: float = RESTART_SECONDS_MIN
    log_path: Path = field(init=False)

    def __post_init__(self) -> None:
        self.log_path = Path(self.setup.log)


def main() -> None:
    setup = HostSetup.from_json(Path(sys.argv[1]).read_text())
    reboot = _start_reboot_listener(setup.on_reboot)
    cgroups.join(setup.cgroup_parent, os.getpid())
    system_calls.unshare(_NEW_NAMESPACES)
    ready_reader, ready_writer = os.pipe()
    child = os.fork()
    if child:
        os.close(ready_writer)
        if os.read(ready_reader, 1):  # EOF means that the child failed; its log says why
            print(child, flush=True)
        os._exit(0)
    os.close(ready_reader)
    os.setsid()
    with contextlib.suppress(BrokenPipeError):
        # From here on, errors go to the host's own log.
        _log_to(Path(setup.process_file).with_name("init.log"))
    _mount_all(setup)
    if not setup.systemd:
        _install_reboot_command(reboot)
    socket.sethostname(setup.hostname)
    os.write(ready_writer, b".")
    os.close(ready_writer)
    if not sys.stdin.readline():
        return  # the launcher is gone; exiting removes the namespaces
    if setup.systemd:
        systemd_boot.boot(setup.cgroup_parent)
    _serve(setup)


def _start_reboot_listener(command: list[str]) -> int:
    """Starts a shell outside the host that runs `command` when a line is written to the returned descriptor.

    The shell otherwise exits with the host.
    """
    read_end, write_end = os.pipe()
    streams = [(os.POSIX_SPAWN_DUP2, read_end, 0), (os.POSIX_SPAWN_DUP2, 2, 1)]
    argv = ["sh", "-c", 'read -r _ && exec "$@"', "sh", *command]
    os.posix_spawn("/bin/sh", argv, os.environ, file_actions=streams, setsid=True)
    os.close(read_end)
    return write_end


def _install_reboot_command(descriptor: int) -> None:
    """Installs a `reboot` command that restarts only this host."""
    program = Path(LAB_PROGRAMS, "reboot")
    program.parent.mkdir()
    program.write_text("#!/bin/sh\nkill -USR1 1\n")
    program.chmod(0o755)
    signal.signal(signal.SIGUSR1, lambda *_: os.write(descriptor, b"\n"))


def _log_to(path: Path) -> None:
    log = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
    os.dup2(log, 1)
    os.dup2(log, 2)
    os.close(log)


def _mount_all(setup: HostSetup) -> None:
    """Mounts a private /proc, an empty /run, the host's folders and overlays for the daemons' writes."""
    system_calls.mount("none", "/", flags=system_calls.MOUNT_RECURSIVE | system_calls.MOUNT_PRIVATE)
    # Open these before other mounts hide them.
    sources = {path: os.open(folder, os.O_PATH | os.O_DIRECTORY) for path, folder in setup.binds.items()}
    process_folder = os.open(Path(setup.process_file).parent, os.O_PATH | os.O_DIRECTORY)
    root = _mount_tree(setup) if setup.tree else ""
    system_calls.mount(
        "proc",
        f"{root}/proc",
        "proc",
        system_calls.MOUNT_NO_SUID | system_calls.MOUNT_NO_DEVICES | system_calls.MOUNT_NO_EXECUTION,
    )
    system_calls.mount("tmpfs", f"{root}/run", "tmpfs", system_calls.MOUNT_NO_SUID, "mode=755,size=512m")
    if not root:
        _mount_layers()
        Path("/run/systemd").mkdir()
        Path("/run/systemd/container").write_text("fairway-lab\n")  # as systemd does when it boots in a container
    Path(f"{root}/etc/hostname").write_text(setup.hostname + "\n")
    resolv_conf = Path(f"{root}/etc/resolv.conf")
    resolv_conf.unlink(missing_ok=True)  # it may be a link to a file of the machine's resolver
    resolv_conf.write_text(f"nameserver {SWITCH_ADDRESS}\n")
    for path, source in sources.items():
        Path(root + path).mkdir(parents=True, exist_ok=True)
        system_calls.mount(f"/proc/self/fd/{source}", root + path, flags=system_calls.MOUNT_BIND)
        os.close(source)
    if _HYBRID_CONTROLLERS.exists():
        system_calls.mount("/dev/null", f"{root}{_HYBRID_CONTROLLERS}", flags=system_calls.MOUNT_BIND)
    Path(f"{root}/run/.lab").mkdir()
    system_calls.mount(f"/proc/self/fd/{process_folder}", f"{root}/run/.lab", flags=system_calls.MOUNT_BIND)
    os.close(process_folder)
    if root:
        system_calls.change_root(root)


def _mount_layers() -> None:
    """Overlays the machine's folders, so that writes to them vanish with the host."""
    for number, lower in enumerate(_OVERLAID):
        layers = Path(f"/run/.layers/{number}")
        for folder in ("upper", "work"):
            (layers / folder).mkdir(parents=True)
        options = f"lowerdir={lower},upperdir={layers}/upper,workdir={layers}/work"
        system_calls.mount("overlay", lower, "overlay", 0, options)
    for folder in filter(os.path.isdir, _EMPTIED):
        system_calls.mount("tmpfs", folder, "tmpfs", 0, "mode=755")


def _mount_tree(setup: HostSetup) -> str:
    """Mounts the host's root file system with a writable overlay on disk, and returns the mount point."""
    disk = Path(setup.process_file).with_name("disk")
    for folder in ("root", "upper", "work"):
        (disk / folder).mkdir(parents=True, exist_ok=True)
    options = f"lowerdir={setup.tree},upperdir={disk}/upper,workdir={disk}/work"
    system_calls.mount("overlay", f"{disk}/root", "overlay", 0, options)
    for shared in ("/dev", "/sys"):
        flags = system_calls.MOUNT_BIND | system_calls.MOUNT_RECURSIVE
        system_calls.mount(shared, f"{disk}/root{shared}", flags=flags)
    return f"{disk}/root"


def _serve(setup: HostSetup) -> None:
    """Keeps the daemons running until this process is killed."""
    store = DescriptorStore(NOTIFY_SOCKET)
    null = os.open(os.devnull, os.O_RDONLY)
    os.dup2(null, 0)
    os.close(null)
    process_file = Path("/run/.lab") / Path(setup.process_file).name
    for command in setup.commands:
        result = subprocess.run(command, stdin=subprocess.DEVNULL, check=False)
        if result.returncode:
            print(f"`{' '.join(command)}` ended with {result.returncode}", flush=True)
    daemons = [_Daemon(daemon) for daemon in setup.daemons]
    logs_checked_at = time.monotonic()
    while True:
        now = time.monotonic()
        for daemon in daemons:
            if daemon.process is None and now >= daemon.start_at:
                _reload_setup(daemon, process_file.with_name(SETUP_FILE))
                _start(daemon, store)
                _write_pids(process_file, daemons)
                if daemon.setup.ready_path:
                    _wait_ready(daemon, daemons, store)
        _reap(daemons)
        if now - logs_checked_at > LOG_CHECK_SECONDS:
            logs_checked_at = now
            for daemon in daemons:
                _rotate_log(daemon.log_path)
        waits = [daemon.start_at - time.monotonic() for daemon in daemons if daemon.process is None]
        store.wait(max(0.0, min([*waits, LOG_CHECK_SECONDS])))


def _reload_setup(daemon: _Daemon, setup_file: Path) -> None:
    """Reloads the daemon's setup, since the lab may have switched it to another source tree."""
    with contextlib.suppress(OSError, ValueError, KeyError):
        for setup in HostSetup.from_json(setup_file.read_text()).daemons:
            if setup.name == daemon.setup.name:
                daemon.setup = setup


def _start(daemon: _Daemon, store: DescriptorStore) -> None:
    store.read()  # handles the sd_notify messages that the daemon's previous process sent
    command = daemon.setup.command
    files: list[int] = []
    environment: dict[str, str] | None = None
    if daemon.setup.stores:
        command, files, environment = store.launch_arguments(command)
    daemon.started = time.monotonic()
    daemon.log_path.parent.mkdir(parents=True, exist_ok=True)
    try:
        with daemon.log_path.open("ab") as log:
            daemon.process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                pass_fds=files,
                env=environment,
            )
        with contextlib.suppress(OSError):  # it has ended, or the lab lacks CAP_SYS_RESOURCE
            Path(f"/proc/{daemon.process.pid}/oom_score_adj").write_text(str(daemon.setup.oom_score_adj))
    except OSError as error:
        with daemon.log_path.open("a") as text:
            text.write(f"lab: {daemon.setup.command[0]} could not be started: {error}\n")
        _on_daemon_exit(daemon)


def _on_daemon_exit(daemon: _Daemon) -> None:
    """Schedules a restart, backing off after repeated early exits."""
    daemon.process = None
    now = time.monotonic()
    if now - daemon.started > BACKOFF_RESET_SECONDS:
        daemon.delay_seconds = RESTART_SECONDS_MIN
    daemon.start_at = now + daemon.delay_seconds
    daemon.delay_seconds = min(daemon.delay_seconds * 2, RESTART_SECONDS_MAX)


def _reap(daemons: list[_Daemon]) -> None:
    """Reaps all exited children, including orphans such as shims."""
    while True:
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return
        if pid == 0:
            return
        for daemon in daemons:
            if daemon.process is not None and daemon.process.pid == pid:
                daemon.process.returncode = os.waitstatus_to_exitcode(status)
                print(f"{daemon.setup.name} ended with {daemon.process.returncode}", flush=True)
                _on_daemon_exit(daemon)


def _wait_ready(daemon: _Daemon, all_daemons: list[_Daemon], store: DescriptorStore) -> None:
    """Waits until the daemon's `ready_path` exists, the daemon exits, or READY_SECONDS_MAX have passed."""
    path = Path(daemon.setup.ready_path)
    deadline = time.monotonic() + READY_SECONDS_MAX
    while daemon.process is not None and not path.exists() and time.monotonic() < deadline:
        store.wait(0.01)
        _reap(all_daemons)


def _write_pids(process_file: Path, daemons: list[_Daemon]) -> None:
    """Records the daemons' PIDs within the namespace."""
    ids = {daemon.setup.name: daemon.process.pid for daemon in daemons if daemon.process is not None}
    temporary = process_file.with_suffix(".new")
    temporary.write_text(json.dumps(ids))
    temporary.replace(process_file)


def _rotate_log(path: Path) -> None:
    """Rotates a log that exceeds LOG_BYTES_MAX, keeping one older copy."""
    with contextlib.suppress(OSError):
        if path.stat().st_size > LOG_BYTES_MAX:
            shutil.copyfile(path, path.with_suffix(".log.1"))
            os.truncate(path, 0)


if __name__ == "__main__":
    main()
