"""Configures a lab host and powers it on and off, pauses it or throttles it.

A lab is a test cluster on one machine, with each host in its own namespaces. Its "switch" is the network namespace with
the bridge that connects the hosts. A "bare" host starts without Fairway, so that tests can install it. `record.tree` is
a folder with the hosts' Debian root file system, or empty if they use the machine's own.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from lab import cgroups, disk, neighbours, switch
from lab.host_init import LAB_PROGRAMS, SETUP_FILE, DaemonSetup, HostSetup
from lab.layout import LabError, LabPaths
from lab.processes import ProcessIdentity, alive, identify_process, kill_and_wait, namespace_pids
from lab.record import HostRecord, LabRecord
from lab.trees import PROGRAMS, SOURCE

CONTAINERD_SOCKET = "/run/containerd/containerd.sock"
FAIRWAYD_CONFIG = "/etc/fairway/fairwayd.toml"
FAIRWAYD_SOCKET = "/run/fairway/fairwayd.sock"
CONTAINERD_CONFIG = "/etc/fairway/containerd.toml"
_LAUNCH_TIMEOUT_SECONDS = 30
STOPPED = "/run/fairwayd.stopped"  # while this file exists, a bare host does not start its installed fairwayd

_DISABLED_PLUGINS = (
    "io.containerd.grpc.v1.cri",
    "io.containerd.snapshotter.v1.aufs",
    "io.containerd.snapshotter.v1.btrfs",
    "io.containerd.snapshotter.v1.devmapper",
    "io.containerd.snapshotter.v1.zfs",
    "io.containerd.tracing.processor.v1.otlp",
    "io.containerd.internal.v1.tracing",
)


def program_folder() -> Path:
    """Returns the folder with this installation's `fairway` and `fairwayd`."""
    return Path(sys.executable).parent


def prepare_disk(record: LabRecord, paths: LabPaths, host: str) -> None:
    """Makes the folders that outlive a power cut, and the configuration in them."""
    state = paths.host_state(host)
    if record.disk_bytes:
        disk.make(paths.disk(host), record.disk_bytes)
    for folder in ("fairway", "containerd", "docker", "log", "etc", "versions"):
        (state / folder).mkdir(parents=True, exist_ok=True)
    with contextlib.suppress(FileExistsError):
        (state / "versions/current").symlink_to(Path(_programs(record)).parent)
    (state / "etc/fairwayd.toml").write_text(
        f"# Written by the lab; all other settings have their defaults.\n"
        f"[host]\nname = {json.dumps(host)}\n\n"
        f"[containerd]\ncgroup_parent = {json.dumps(cgroups.cgroup_parent(record.name, host))}\n\n"
        f"[resources]\ncpu_millis = {record.host_cpu_millis}\nmemory_bytes = {record.host_memory_bytes}\n"
        + record.settings.get(host, "")
    )
    disabled = ", ".join(json.dumps(name) for name in _DISABLED_PLUGINS)
    (state / "etc/containerd.toml").write_text(
        f'version = 2\nroot = "/var/lib/containerd"\nstate = "/run/containerd"\n'
        f'disabled_plugins = [{disabled}]\n\n[grpc]\naddress = "{CONTAINERD_SOCKET}"\n\n'
        f'[plugins."io.containerd.internal.v1.opt"]\npath = "/var/lib/containerd/opt"\n'
    )


def power_on(record: LabRecord, paths: LabPaths, host: str) -> ProcessIdentity:
    """Starts the host's init process and connects it to the switch; its daemons start after that."""
    entry = record.hosts[host]
    bridge_holder, gateway = record.bridge_and_gateway(entry.site)
    if bridge_holder is None or not alive(bridge_holder):
        raise LabError(
            f"lab {record.name!r} has lost its switch (was the machine restarted?): "
            f"take it down with `fairway lab down --name {record.name}` and bring it up again"
        )
    state = paths.host_state(host)
    _wipe(paths.host_run(host))
    disk.flush(paths.disk(host))
    setup_file = write_setup(record, paths, host)
    with (state / "init.log").open("ab") as log:
        launcher = subprocess.Popen(
            [sys.executable, "-m", "lab.host_init", str(setup_file)],
            cwd=Path(__file__).parent.parent,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log,
            env=_environment(record),
        )
    assert launcher.stdin is not None and launcher.stdout is not None
    with launcher.stdin, launcher.stdout:
        line = launcher.stdout.readline()
        launcher.wait(_LAUNCH_TIMEOUT_SECONDS)
        if not line.strip().isdigit():
            raise LabError(f"host {host} could not be started: {tail(state / 'init.log', 5)}")
        init = identify_process(int(line))
        try:
            switch.connect(bridge_holder, init, host, entry.address, gateway)
            launcher.stdin.write(b"go\n")
        except BaseException:
            kill_and_wait(init)
            raise
    return init


def write_setup(record: LabRecord, paths: LabPaths, host: str) -> Path:
    """Writes the setup file, which the host's init reads at boot and before starting each daemon."""
    setup_file = paths.host_state(host) / SETUP_FILE
    temporary = setup_file.with_suffix(".new")
    temporary.write_text(_setup(record, paths, host).to_json())
    temporary.replace(setup_file)
    return setup_file


def check_build(folder: Path) -> None:
    """Raises LabError if `folder` is not a Fairway source tree."""
    if not (folder / "daemon/main.py").is_file():
        raise LabError(f"{folder} is no source tree of Fairway (it has no daemon/main.py): give the folder of one")


def _setup(record: LabRecord, paths: LabPaths, host: str) -> HostSetup:
    state = paths.host_state(host)
    cgroup_parent = cgroups.cgroup_parent(record.name, host)
    binds = {"/var/lib/containerd": str(state / "containerd")}
    logs = "/var/log/fairway"
    containerd = ["containerd", "--log-level", "warn"]
    if record.bare:
        logs = "/var/log/lab"
    else:
        containerd += ["--config", CONTAINERD_CONFIG]
        binds |= {
            "/var/lib/fairway": str(paths.disk(host)),
            "/var/lib/fairway-versions": str(state / "versions"),
            "/etc/fairway": str(state / "etc"),
            "/run/fairway": str(paths.host_run(host)),
        }
    binds[logs] = str(state / "log")
    if record.tree:
        binds |= {"/var/lib/docker": str(state / "docker"), str(SOURCE): str(SOURCE)}
        if build := record.hosts[host].build:
            binds[build] = build
    return HostSetup(
        hostname=host,
        cgroup_parent=cgroup_parent,
        binds=binds,
        daemons=[
            DaemonSetup("containerd", containerd, f"{logs}/containerd.log", CONTAINERD_SOCKET, oom_score_adj=-999),
            *neighbours.daemons(record.beside, cgroup_parent, logs),  # other programs on the host, such as Docker
            DaemonSetup(
                "fairwayd", _daemon_command(record, host), f"{logs}/fairwayd.log", stores=True, oom_score_adj=-900
            ),
        ],
        process_file=str(state / "processes.json"),
        tree=record.tree,
        commands=neighbours.commands(record.beside),
        on_reboot=[sys.executable, "-m", "lab.main", "reboot", "--name", record.name, host],
        systemd=record.systemd,
    )


def _daemon_command(record: LabRecord, host: str) -> list[str]:
    if record.daemon_command:
        return record.daemon_command
    if record.bare:  # mimics the unit that install.sh creates
        installed = f"sh /opt/fairway/start.sh --config {FAIRWAYD_CONFIG}"
        return ["sh", "-c", f"test ! -e {STOPPED} && exec {installed}"]
    if build := record.hosts[host].build:  # PYTHONPATH overrides the installation, and -P skips the working folder
        python = f"{PROGRAMS}/python" if record.tree else sys.executable
        return ["env", f"PYTHONPATH={build}", python, "-P", "-m", "daemon.main", "--config", FAIRWAYD_CONFIG]
    return ["sh", str(SOURCE / "packaging/start.sh"), "--config", FAIRWAYD_CONFIG]


def _programs(record: LabRecord) -> str:
    """Returns the folder in which a host finds this source tree's programs."""
    return PROGRAMS if record.tree else str(program_folder())


def _environment(record: LabRecord) -> dict[str, str]:
    """Returns a clean service environment that inherits only the locale."""
    locale = {name: os.environ[name] for name in ("LANG", "LC_ALL") if name in os.environ}
    path = f"{LAB_PROGRAMS}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    if not record.bare:
        path = f"{_programs(record)}:{path}"
    return {**locale, "PATH": path, "HOME": "/root", "PYTHONUNBUFFERED": "1"}


def power_off(record: LabRecord, paths: LabPaths, host: str) -> None:
    """Cuts the power: all the host's processes die at once, and its memory, including /run, is lost."""
    entry = record.hosts[host]
    if entry.init is not None:
        entry.power_cuts += 1
        _set_dropping_packets(record, host, silent=True)  # otherwise its kernel would close the peers' connections
        lift_limits(record, host)
        end_processes(entry.init, lambda: disk.stop(paths.disk(host), commit_journal=entry.power_cuts % 2 == 1))
        disk.restart(paths.disk(host))
    bridge_holder, _ = record.bridge_and_gateway(entry.site)
    if bridge_holder is not None and alive(bridge_holder):
        switch.disconnect(bridge_holder, host)
    stuck_cgroups = cgroups.remove(cgroups.cgroup_parent(record.name, host))
    if stuck_cgroups:
        raise LabError(f"host {host} is off, but these control groups could not be removed: {', '.join(stuck_cgroups)}")
    _wipe(paths.host_run(host))


def set_paused(record: LabRecord, host: str, *, paused: bool) -> None:
    """Pauses or resumes the whole host, as a hypervisor would.

    Its network is cut too, because its kernel is the machine's and keeps running.
    """
    _set_dropping_packets(record, host, silent=paused)
    try:
        cgroups.freeze(cgroups.cgroup_parent(record.name, host), frozen=paused)
    except OSError as error:
        _set_dropping_packets(record, host, silent=record.hosts[host].paused)
        raise LabError(f"cannot freeze or thaw {host}: {error}; the machine needs the cgroup freezer") from error
    record.hosts[host].paused = paused


def throttle(record: LabRecord, host: str, cpu_millis: int) -> None:
    if cpu_millis and cpu_millis < cgroups.CPU_MILLIS_MIN:
        raise LabError(f"give at least {cgroups.CPU_MILLIS_MIN} thousandths of a core, or 0 for no limit")
    try:
        cgroups.limit_cpu(cgroups.cgroup_parent(record.name, host), cpu_millis)
    except OSError as error:
        advice = "the machine needs the cpu controller, and with cgroup v1 no task of the host may have a higher limit"
        raise LabError(f"cannot throttle {host}: {error}; {advice}") from error
    record.hosts[host].cpu_millis_max = cpu_millis


def lift_limits(record: LabRecord, host: str) -> None:
    """Thaws the host's processes and lifts their CPU limit, since they need CPU time to exit."""
    entry = record.hosts[host]
    group = cgroups.cgroup_parent(record.name, host)
    with contextlib.suppress(OSError):
        cgroups.freeze(group, frozen=False)
    if entry.cpu_millis_max:
        with contextlib.suppress(OSError):
            cgroups.limit_cpu(group, 0)
    entry.paused = False
    entry.cpu_millis_max = 0


def _set_dropping_packets(record: LabRecord, host: str, *, silent: bool) -> None:
    bridge_holder, _ = record.bridge_and_gateway(record.hosts[host].site)
    if bridge_holder is not None and alive(bridge_holder):
        switch.set_dropping_packets(bridge_holder, host, silent=silent)


def end_processes(init: ProcessIdentity, then: Callable[[], None] = lambda: None) -> None:
    """Kills the host's processes and thaws its volumes, since an fsfreeze would survive in the shared kernel.

    `then` runs before the volumes are unmounted, which would sync them.
    """
    volumes = []
    with contextlib.suppress(OSError):
        if alive(init):
            for path in Path(f"/proc/{init.pid}/root/run/fairway-volumes").iterdir():
                with contextlib.suppress(OSError):
                    volumes.append(os.open(path, os.O_RDONLY | os.O_DIRECTORY))
    try:
        kill_and_wait(init, thaw=volumes)
        then()
    finally:
        for descriptor in volumes:
            os.close(descriptor)


def process_ids(paths: LabPaths, host: str, entry: HostRecord) -> dict[str, int]:
    """Maps the host's running daemons to their PIDs on the machine."""
    if entry.init is None or not alive(entry.init):
        return {}
    try:
        host_pids = json.loads((paths.host_state(host) / "processes.json").read_text())
    except (OSError, ValueError):
        return {}
    machine_pids = namespace_pids(entry.init)
    return {name: machine_pids[pid] for name, pid in host_pids.items() if pid in machine_pids}


def enter(record: LabRecord, host: str, argv: list[str], environment: dict[str, str] | None = None) -> list[str]:
    """Returns a command that runs `argv` in the host's namespaces, from its root folder."""
    entry = record.hosts[host]
    if entry.init is None or not alive(entry.init):
        raise LabError(f"host {host} is powered off; start it: fairway lab start {host}")
    if entry.paused:
        raise LabError(f"host {host} is paused; resume it: fairway lab resume {host}")
    variables = {
        "FAIRWAY_SOCKET": FAIRWAYD_SOCKET,
        "PATH": _environment(record)["PATH"],
        "CONTAINERD_ADDRESS": CONTAINERD_SOCKET,
        **(environment or {}),
    }
    assignments = [f"{name}={value}" for name, value in variables.items()]
    namespace_flags = ["--mount", "--uts", "--ipc", "--net", "--pid"]
    return ["nsenter", f"--target={entry.init.pid}", *namespace_flags, "--", "env", *assignments, *argv]


def tail(path: Path, lines: int) -> str:
    """Returns the last lines of a file of any size, or "" if it cannot be read."""
    with contextlib.suppress(OSError), path.open("rb") as file:
        file.seek(0, os.SEEK_END)
        file.seek(max(0, file.tell() - lines * 500))
        return "\n".join(file.read().decode(errors="replace").splitlines()[-lines:])
    return ""


def _wipe(folder: Path) -> None:
    """Empties a folder, creating it if necessary."""
    folder.mkdir(mode=0o755, parents=True, exist_ok=True)
    for entry in folder.iterdir():
        if entry.is_dir() and not entry.is_symlink():
            shutil.rmtree(entry, ignore_errors=True)
        else:
            entry.unlink(missing_ok=True)
