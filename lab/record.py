"""Stores the state of a running lab (a test cluster on one machine) in a JSON file that all commands share.

A client is an extra network namespace from which tests send requests. A site is a simulated LAN behind a router.
"""

from __future__ import annotations

import contextlib
import dataclasses
import fcntl
import json
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from lab.layout import RUN_ROOT, SWITCH_ADDRESS, LabError, LabPaths
from lab.processes import ProcessIdentity
from lab.sites import FIRST_ROUTER_ADDRESS, lan_prefix

LOCK_TIMEOUT_SECONDS = 120.0


@dataclass
class HostRecord:
    number: int
    address: str
    init: ProcessIdentity | None = None  # None while powered off
    build: str = ""  # source tree that its fairwayd runs from; empty means the one that runs this code
    power_cuts: int = 0
    site: str = ""
    paused: bool = False
    cpu_millis_max: int = 0  # 0 if it is not throttled


@dataclass
class ClientRecord:
    address: str
    holder: ProcessIdentity  # the process that keeps its network namespace alive
    site: str = ""


@dataclass
class SiteRecord:
    number: int  # from 1
    kind: str  # "public", "nat" or "home"
    region: str
    router: ProcessIdentity  # the process that keeps the router's network namespace alive
    router_byte: int = FIRST_ROUTER_ADDRESS  # last octet of the router's uplink address
    cut: bool = False  # whether the uplink drops all packets

    @property
    def lan_prefix(self) -> str:
        return lan_prefix(self.kind, self.number)

    @property
    def gateway(self) -> str:
        return f"{self.lan_prefix}.1"


@dataclass
class LabRecord:
    """Holds a lab's saved state. Its processes may have exited since; check them with `alive`."""

    name: str
    state_folder: str
    boot_id: str  # PIDs are valid only during this boot of the machine
    daemon_command: list[str] = field(default_factory=list)  # empty means fairwayd
    host_cpu_millis: int = 4000
    host_memory_bytes: int = 4 << 30
    switch: ProcessIdentity | None = None  # holds the namespace of the bridge that connects the hosts
    page: ProcessIdentity | None = None  # the `fairway ui` process, which listens on the machine's loopback
    hosts: dict[str, HostRecord] = field(default_factory=dict)
    clients: dict[str, ClientRecord] = field(default_factory=dict)
    partition_count: int = 0  # number of bridges made for the current network partitions
    cluster_formed: bool = False
    ipv6_underlay: bool = False  # hosts reach each other by IPv6
    tree: str = ""  # folder with the hosts' root file system; empty means the machine's own
    beside: list[str] = field(default_factory=list)  # other programs that run on each host, such as "docker"
    bare: bool = False  # hosts have no Fairway until it is installed there
    systemd: bool = False  # bare hosts use systemd as their init
    settings: dict[str, str] = field(default_factory=dict)  # by host, text appended to its fairwayd.toml
    disk_bytes: int = 0  # size of each host's own disk (disk.py); with 0, hosts use the machine's disk
    sites: dict[str, SiteRecord] = field(default_factory=dict)  # if empty, all hosts are on the switch
    delay_line: ProcessIdentity | None = None  # the process that delays packets between sites, if netem is missing

    def bridge_and_gateway(self, site: str) -> tuple[ProcessIdentity | None, str]:
        """Returns the router and gateway address of a site, or those of the switch if `site` is empty."""
        entry = self.sites.get(site)
        return (entry.router, entry.gateway) if entry else (self.switch, SWITCH_ADDRESS)


def boot_id() -> str:
    """Returns an id that changes with every boot of the machine (random(4))."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def save(record: LabRecord, paths: LabPaths) -> None:
    """Saves the record atomically."""
    temporary = paths.record.with_suffix(".new")
    temporary.write_text(json.dumps(dataclasses.asdict(record), indent=2) + "\n")
    temporary.replace(paths.record)


def load(name: str) -> tuple[LabRecord, LabPaths]:
    """Loads a lab's record and paths. Raises LabError if the lab does not exist."""
    file = RUN_ROOT / name / "lab.json"
    try:
        value = json.loads(file.read_text())
    except FileNotFoundError:
        raise LabError(f"there is no lab {name!r}; `fairway lab ls` lists them, `fairway lab up` makes one") from None
    except ValueError as error:
        raise LabError(f"{file} cannot be read ({error}); a reboot ends the lab and removes the file") from None
    record = LabRecord(**value)
    record.switch = _process_from_json(value["switch"])
    record.page = _process_from_json(value.get("page"))
    record.hosts = {
        host: HostRecord(**{**entry, "init": _process_from_json(entry["init"])})
        for host, entry in value["hosts"].items()
    }
    record.clients = {
        client: ClientRecord(entry["address"], ProcessIdentity(**entry["holder"]), entry.get("site", ""))
        for client, entry in value["clients"].items()
    }
    record.sites = {
        site: SiteRecord(**{**entry, "router": _process_from_json(entry["router"])})
        for site, entry in value.get("sites", {}).items()
    }
    record.delay_line = _process_from_json(value.get("delay_line"))
    if record.boot_id != boot_id():
        record.switch = record.page = record.delay_line = None
        record.clients = {}
        record.sites = {}
        for host_record in record.hosts.values():
            host_record.init = None
    return record, LabPaths(RUN_ROOT / name, Path(record.state_folder))


def _process_from_json(value: dict[str, int] | None) -> ProcessIdentity | None:
    return None if value is None else ProcessIdentity(**value)


def names() -> list[str]:
    """Returns the names of all labs on this machine."""
    if not RUN_ROOT.is_dir():
        return []
    return sorted(entry.name for entry in RUN_ROOT.iterdir() if (entry / "lab.json").exists())


@contextlib.contextmanager
def locked(name: str) -> Iterator[None]:
    """Locks a lab against other commands. Raises LabError after waiting LOCK_TIMEOUT_SECONDS."""
    RUN_ROOT.mkdir(mode=0o755, parents=True, exist_ok=True)
    deadline = time.monotonic() + LOCK_TIMEOUT_SECONDS
    path = RUN_ROOT / f"{name}.lock"
    while True:
        with path.open("a") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                if time.monotonic() > deadline:
                    raise LabError(f"another command has been changing lab {name!r} for too long") from None
                time.sleep(0.05)
                continue
            # `down` removes the file, and a lock on a deleted file excludes nobody.
            if not path.exists() or path.stat().st_ino != Path(f"/proc/self/fd/{file.fileno()}").stat().st_ino:
                continue
            yield
            return
