"""Provides the Lab class. A lab is a test cluster on one machine, with each host in its own namespaces.

Tests, benchmarks, the demo and `fairway lab` use it:

    with Lab.make("shop", hosts=3) as lab:
        lab.run_in("host-1", ["fairway", "status"])
        lab.kill("host-2")

"The machine" is the real computer. A "client" is an extra network namespace from which to send requests to the hosts.

Methods block, and raise LabError with a message for users. Any process may call them, because the lab's state is in a
file that one process at a time may change.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any

from lab import cgroups, disk, formation, neighbours, switch, trees
from lab import host as lab_host
from lab import record as records
from lab.layout import (
    DEFAULT_NAME,
    HOST_COUNT_MAX,
    RUN_ROOT,
    LabError,
    LabPaths,
    checked_name,
    host_address,
    lab_paths,
)
from lab.machine import check_machine, check_state_folder, claim_state_folder
from lab.network import LabNetwork
from lab.processes import ProcessIdentity, alive, identify_process, kill_and_wait
from lab.record import HostRecord, LabRecord
from lab.sites import DELAY_MS_DEFAULT, DELAY_MS_MAX, FIRST_HOST, Site, check_sites

Progress = Callable[[str], None]


def _ignore_progress(_: str) -> None:
    pass


def _source_tree_path(folder: Path | None) -> str:
    """Returns the source tree's absolute path, or "" for None. Raises LabError if it is not a source tree."""
    if folder is None:
        return ""
    lab_host.check_build(folder.absolute())
    return str(folder.absolute())


class Lab(LabNetwork):
    """Controls a lab from `Lab.make` or `Lab.open`. Leaving its `with` block takes the lab down."""

    def __init__(self, record: LabRecord, paths: LabPaths) -> None:
        super().__init__(record, paths)
        self.formed: formation.FormedCluster | None = None  # set only in the object that formed the cluster
        self.regions: dict[str, formation.FormedCluster] = {}  # by region name; `formed` is the first of them

    @classmethod
    def make(
        cls,
        name: str = DEFAULT_NAME,
        hosts: int = 3,
        *,
        state_folder: Path | None = None,
        daemon_command: list[str] | None = None,
        build: Path | None = None,
        host_cpu_millis: int = 4000,
        host_memory_bytes: int = 4 << 30,
        ipv6_underlay: bool = False,
        debian: str = "",
        beside: Sequence[str] = (),
        bare: bool = False,
        systemd: bool = False,
        settings: dict[str, str] | None = None,
        disk_bytes: int = 0,
        sites: Sequence[Site] = (),
        delay_ms: int = DELAY_MS_DEFAULT,
        form: bool = True,
        keep_on_failure: bool = False,
        on_failure: Callable[[Lab], None] | None = None,
        progress: Progress = _ignore_progress,
    ) -> Lab:
        """Starts `hosts` hosts, named host-1 and so on, and forms a cluster unless `form` is False.

        On failure, `on_failure` can inspect the lab, which is then removed unless `keep_on_failure` is set.

        `build` is another source tree for fairwayd, and `settings` has extra fairwayd.toml tables by host. `debian` is
        the hosts' Debian release, such as "13"; by default they use the machine's own system. `beside` lists other
        programs to run on each host, such as "docker" or "ufw". `disk_bytes` puts /var/lib/fairway on a disk that loses
        unsynced writes in a power cut.

        No cluster is formed with `daemon_command`, which replaces fairwayd in the lab's own tests, with `bare`, which
        leaves Fairway uninstalled, or with `systemd`, which boots bare hosts under systemd.

        `ipv6_underlay` makes the dual-stack hosts talk over IPv6. `sites` overrides `hosts` and forms one cluster per
        region, with a round trip of `delay_ms` between sites.
        """
        checked_name(name, "lab name")
        check_sites(sites)
        if sites and ipv6_underlay:
            raise LabError("sites have IPv4 only")
        if not 0 <= delay_ms <= DELAY_MS_MAX:
            raise LabError(f"the delay between sites is 0 to {DELAY_MS_MAX} ms, not {delay_ms}")
        hosts = sum(site.hosts for site in sites) if sites else hosts
        if not 1 <= hosts <= HOST_COUNT_MAX:
            raise LabError(f"a lab has 1 to {HOST_COUNT_MAX} hosts, not {hosts}")
        check_machine()
        paths = lab_paths(name, state_folder)
        check_state_folder(paths.state)
        neighbour_names = neighbours.validate_names(beside)
        if disk_bytes and (bare or systemd):
            raise LabError("hosts without Fairway cannot have disks of their own")
        if systemd and neighbour_names:
            raise LabError("hosts that systemd boots run no other programs beside Fairway")
        bare = bare or systemd
        if neighbour_names or bare:
            debian = debian or trees.machine_release()
        tree = str(trees.tree(debian, progress)) if debian else ""
        record = LabRecord(
            name=name,
            state_folder=str(paths.state),
            boot_id=records.boot_id(),
            daemon_command=daemon_command or [],
            host_cpu_millis=host_cpu_millis,
            host_memory_bytes=host_memory_bytes,
            ipv6_underlay=ipv6_underlay,
            tree=tree,
            beside=neighbour_names,
            bare=bare,
            systemd=systemd,
            settings=settings or {},
            disk_bytes=disk_bytes,
        )
        with records.locked(name):
            if paths.record.exists():
                raise LabError(
                    f"there is a lab {name!r} already: use another --name, or: fairway lab down --name {name}"
                )
            claim_state_folder(paths.state, is_default=state_folder is None)
            paths.run.mkdir(mode=0o755, parents=True)
            records.save(record, paths)
        lab = cls(record, paths)
        try:
            lab._switch_on(sites, delay_ms)
            for site_name in [site.name for site in sites for _ in range(site.hosts)] or [""] * hosts:
                host_name = lab.add_host(build, site_name)
                progress(f"{host_name} started at {lab.address(host_name)}")
            if form and not daemon_command and not bare:
                lab._form_cluster(progress)
        except BaseException as error:
            if on_failure is not None and isinstance(error, LabError):
                on_failure(lab)
            if not keep_on_failure:
                lab.down()
            raise
        return lab

    @classmethod
    def open(cls, name: str = DEFAULT_NAME) -> Lab:
        """Opens an existing lab. Raises LabError if there is none of this name."""
        return cls(*records.load(checked_name(name, "lab name")))

    def __enter__(self) -> Lab:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.down()

    # ---- queries ---------------------------------------------------------------------------------

    def is_on(self, host: str) -> bool:
        self._reload()
        init = self._host(host).init
        return init is not None and alive(init)

    def is_paused(self, host: str) -> bool:
        return self.is_on(host) and self._host(host).paused

    def cpu_millis_max(self, host: str) -> int:
        """Returns the limit that `throttle` has set, or 0."""
        return self._host(host).cpu_millis_max if self.is_on(host) else 0

    def socket(self, host: str) -> Path:
        """Returns the machine's path to the host's fairwayd.sock."""
        self._reload()
        if self._record.bare and (init := self._host(host).init) is not None:
            # A host that installs Fairway by itself has no folder of the machine mounted there.
            return Path(f"/proc/{init.pid}/root{lab_host.FAIRWAYD_SOCKET}")
        return self._paths.socket(host)

    def build(self, host: str) -> Path | None:
        """Returns the source tree that the host's fairwayd runs from, or None for the one that runs this code."""
        self._reload()
        return Path(folder) if (folder := self._host(host).build) else None

    def process_ids(self, host: str) -> dict[str, int]:
        """Maps the host's running daemons, such as "fairwayd", to their PIDs on the machine."""
        self._reload()
        return lab_host.process_ids(self._paths, host, self._host(host))

    # ---- running programs ------------------------------------------------------------------------

    def client_namespace(self, name: str) -> Path:
        """Returns the file of a client's network namespace, which its `holder` process keeps alive."""
        self._reload()
        return Path(f"/proc/{self._record.clients[name].holder.pid}/ns/net")

    def host_namespace(self, host: str) -> Path:
        """Returns the file of a host's network namespace, which lasts until its next reboot."""
        self._reload()
        return Path(f"/proc/{self._require_on(host).pid}/ns/net")

    def command_in(self, name: str, argv: Sequence[str], environment: dict[str, str] | None = None) -> list[str]:
        """Returns a command that runs `argv` in a host's namespaces or a client's network."""
        self._reload()
        client = self._record.clients.get(name)
        if client is None:
            self._host(name)
            return lab_host.enter(self._record, name, list(argv), environment)
        if not alive(client.holder):
            raise LabError(f"client {name} is gone; make it again: fairway lab client {name}")
        assignments = [f"{key}={value}" for key, value in (environment or {}).items()]
        return switch.in_network(client.holder, ["env", *assignments, *argv] if assignments else argv)

    def run_in(
        self,
        name: str,
        argv: Sequence[str],
        *,
        timeout_seconds: float = 60.0,
        check: bool = True,
        **options: Any,
    ) -> subprocess.CompletedProcess[str]:
        """Runs a program and captures its output. `options` are passed to subprocess.run."""
        settings: dict[str, Any] = {
            "capture_output": True,
            "text": True,
            "stdin": subprocess.DEVNULL,
            **options,
        }
        if "input" in options:
            del settings["stdin"]
        result = subprocess.run(self.command_in(name, argv), timeout=timeout_seconds, **settings)
        if check and result.returncode != 0:
            output = (result.stderr or result.stdout or "").strip()
            raise LabError(f"`{' '.join(argv)}` on {name} ended with {result.returncode}: {output}")
        return result

    def popen(self, name: str, argv: Sequence[str], **options: Any) -> subprocess.Popen[Any]:
        """Starts a program, which the caller must stop and reap. `options` are passed to subprocess.Popen."""
        return subprocess.Popen(self.command_in(name, argv), **options)

    # ---- changes ---------------------------------------------------------------------------------

    def add_host(self, build: Path | None = None, site: str = "") -> str:
        """Starts another host, outside any cluster, and returns its name. See `make` for `build`."""
        with self._changing() as record:
            number = max((entry.number for entry in record.hosts.values()), default=0) + 1
            if number > HOST_COUNT_MAX:
                raise LabError(f"a lab has at most {HOST_COUNT_MAX} hosts")
            name = f"host-{number}"
            address = host_address(number, ipv6=record.ipv6_underlay)
            if site or record.sites:
                used_addresses = {entry.address for entry in record.hosts.values() if entry.site == site}
                lan_addresses = (f"{self._site(site).lan_prefix}.{FIRST_HOST + n}" for n in range(HOST_COUNT_MAX))
                address = next(candidate for candidate in lan_addresses if candidate not in used_addresses)
            record.hosts[name] = HostRecord(number, address, build=_source_tree_path(build), site=site)
            lab_host.prepare_disk(record, self._paths, name)
            record.hosts[name].init = lab_host.power_on(record, self._paths, name)
            return name

    def remove_host(self, host: str) -> None:
        """Removes a host and its disk permanently. The cluster is not informed; `fairway host rm` does that."""
        with self._changing() as record:
            self._host(host)
            lab_host.power_off(record, self._paths, host)
            disk.unmount(self._paths.disk(host))
            shutil.rmtree(self._paths.host_state(host), ignore_errors=True)
            shutil.rmtree(self._paths.host_run(host), ignore_errors=True)
            del record.hosts[host]

    def kill(self, host: str) -> None:
        """Cuts the host's power: it sends no more packets, all its processes die at once, and /run is lost."""
        with self._changing():
            entry = self._host(host)
            lab_host.power_off(self._record, self._paths, host)
            entry.init = None

    def start(self, host: str) -> None:
        """Powers on a host that is off."""
        with self._changing():
            entry = self._host(host)
            if entry.init is not None and alive(entry.init):
                raise LabError(f"host {host} is on already")
            lab_host.power_off(self._record, self._paths, host)  # cleans up after an unclean shutdown
            entry.init = lab_host.power_on(self._record, self._paths, host)

    def reboot(self, host: str) -> None:
        """Power-cycles a host. One that is off stays off."""
        with self._changing():
            entry = self._host(host)
            if entry.init is not None:
                lab_host.power_off(self._record, self._paths, host)
                entry.init = lab_host.power_on(self._record, self._paths, host)

    def pause(self, host: str) -> None:
        """Stops the host's processes and drops its packets until `resume`. Its clocks keep running."""
        with self._changing() as record:
            self._require_on(host)
            lab_host.set_paused(record, host, paused=True)

    def resume(self, host: str) -> None:
        with self._changing() as record:
            self._require_on(host)
            lab_host.set_paused(record, host, paused=False)

    def throttle(self, host: str, cpu_millis: int) -> None:
        """Limits the CPU of the host's daemons and tasks together, until its next boot. 0 lifts the limit."""
        with self._changing() as record:
            self._require_on(host)
            lab_host.throttle(record, host, cpu_millis)

    def restart_daemon(self, host: str, program: str = "fairwayd", number: signal.Signals = signal.SIGKILL) -> int:
        """Signals one of the host's daemons, which its init then restarts. Returns the old PID on the machine."""
        ids = self.process_ids(host)
        if program not in ids:
            raise LabError(f"{program} does not run on {host}; its log: fairway lab logs {host}")
        os.kill(ids[program], number)
        return ids[program]

    def change_build(self, host: str, build: Path | None) -> int:
        """Restarts fairwayd from another source tree, or this one for None, and returns the old PID.

        Like a package upgrade, it uses SIGTERM so that a leader can hand over.
        """
        with self._changing() as record:
            self._host(host).build = _source_tree_path(build)
            lab_host.write_setup(record, self._paths, host)
        return self.restart_daemon(host, number=signal.SIGTERM)

    def change_address(self, host: str, old: str, new: str) -> None:
        """Replaces a host's IPv4 address as an operator does by hand.

        The method `address` still returns the original address.
        """
        script = f"ip address del {old}/24 dev eth0; ip address add {new}/24 dev eth0"
        _, gateway = self._record.bridge_and_gateway(self._host(host).site)
        self.run_in(host, ["sh", "-ec", f"{script}; ip route replace default via {gateway}"])

    def serve_page(self) -> str:
        """Starts `fairway ui`, which runs until the lab goes down. Returns its one-time link."""
        host = next(filter(self.is_on, self.hosts()))
        command = [str(lab_host.program_folder() / "fairway"), "--socket", str(self.socket(host)), "ui", "--no-browser"]
        log = self._paths.log(host, "ui")
        read_end, write_end = os.pipe()
        files = [
            (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            (os.POSIX_SPAWN_DUP2, write_end, 1),
            (os.POSIX_SPAWN_OPEN, 2, str(log), os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600),
        ]
        with self._changing() as record, os.fdopen(read_end) as output:
            with os.fdopen(write_end):
                if record.page is not None:
                    kill_and_wait(record.page)
                record.page = identify_process(
                    os.posix_spawn(command[0], command, os.environ, file_actions=files, setsid=True)
                )
            link = output.readline().strip()
        if not link:
            raise LabError(f"the web page does not start: {log.read_text().strip()}")
        return link

    def down(self) -> None:
        """Removes everything: processes, namespaces, mounts, control groups, state. Safe to repeat."""
        with records.locked(self.name):
            with contextlib.suppress(LabError):
                self._reload()
            record = self._record
            for host, entry in record.hosts.items():
                if entry.init is not None:
                    lab_host.lift_limits(record, host)
                    lab_host.end_processes(entry.init)
            for client in record.clients.values():
                kill_and_wait(client.holder)
            routers = [site.router for site in record.sites.values()]
            for process in filter(None, (record.page, record.delay_line, *routers, record.switch)):
                kill_and_wait(process)
            for host in record.hosts:
                disk.unmount(self._paths.disk(host))
            stuck_cgroups = cgroups.remove(cgroups.lab_group(record.name))
            shutil.rmtree(self._paths.state, ignore_errors=True)
            shutil.rmtree(self._paths.run, ignore_errors=True)
            (RUN_ROOT / f"{record.name}.lock").unlink(missing_ok=True)
            for folder in (self._paths.state.parent, RUN_ROOT):
                with contextlib.suppress(OSError):
                    folder.rmdir()  # succeeds only if it is empty
        if stuck_cgroups or self._paths.state.exists():
            leftovers = [*stuck_cgroups, *([str(self._paths.state)] if self._paths.state.exists() else [])]
            raise LabError(f"lab {record.name!r} is down, but this could not be removed: {', '.join(leftovers)}")

    # ---- internals -------------------------------------------------------------------------------

    def _require_on(self, host: str) -> ProcessIdentity:
        """Returns the host's init process. Raises LabError if it is off."""
        if (init := self._host(host).init) is None or not alive(init):
            raise LabError(f"{host} is off; start it: fairway lab start {host}")
        return init

    def _form_cluster(self, progress: Progress) -> None:
        hosts = self.hosts()

        def check() -> None:
            for host in hosts:
                if not self.is_on(host):
                    raise LabError(f"host {host} ended: {lab_host.tail(self._paths.host_state(host) / 'init.log', 5)}")

        for region in dict.fromkeys(site.region for site in self.sites() if site.hosts) or [""]:
            joining_hosts = [self._joining_host(host) for host in self.hosts(region=region)]
            formed = formation.form(region or self.name, joining_hosts, check, progress)
            self.formed = self.formed or formed
            if region:
                self.regions[region] = formed
        with self._changing() as record:
            record.cluster_formed = True

    def _joining_host(self, host: str) -> formation.JoiningHost:
        site = self.site_of(host)
        site_details = (site.name, site.kind, self.public_address(host)) if site else ()
        return formation.JoiningHost(host, self.socket(host), self.address(host), *site_details)
