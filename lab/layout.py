"""Defines the file paths and IP addresses of a lab (a test cluster on one machine).

The underlay is the network that connects the lab's hosts. A client is an extra network namespace on it, from which
tests send requests.
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from pathlib import Path

# Sockets and lab.json belong in memory: in /run, or in /dev/shm if /run is on disk, as in a container. The path is
# short because a Unix socket's path is limited to 107 bytes.
RUN_ROOT = (Path("/run") if Path("/run").stat().st_dev != Path("/").stat().st_dev else Path("/dev/shm")) / "fairway-lab"  # noqa: S108
STATE_ROOT = Path("/var/lib/fairway-lab")
_SOURCE_TREE = Path(__file__).parent.parent
# Downloads and built images, which do not belong inside an installed package.
CACHE = _SOURCE_TREE / ".cache" if (_SOURCE_TREE / "setup.py").exists() else Path("/var/cache/fairway")
NAME_LENGTH_MAX = 20
HOST_COUNT_MAX = 100
CLIENT_COUNT_MAX = 50
DEFAULT_NAME = "lab"

# These addresses exist only in a lab's own network namespaces, so several labs can use the same ones.
UNDERLAY_CIDR = "10.99.0.0/24"
UNDERLAY_IPV6_CIDR = "fd10:99::/64"
UNDERLAY_PREFIX_BITS = 24
UNDERLAY_IPV6_PREFIX_BITS = 64
SWITCH_ADDRESS = "10.99.0.1"  # the hosts' gateway and name server; nothing outside the lab is reachable through it
CLUSTER_POOLS = ("10.112.0.0/13", "10.120.0.0/16")  # fairwayd's default ranges for tasks and for service VIPs

_NAME = re.compile(rf"[a-z0-9][a-z0-9-]{{0,{NAME_LENGTH_MAX - 1}}}")


class LabError(Exception):
    """Raised when a lab operation fails. The message says what is wrong and what to do."""


def host_address(number: int, *, ipv6: bool = False) -> str:
    """Returns the underlay address of a host, numbered from 1 to HOST_COUNT_MAX."""
    return both_addresses(f"10.99.0.{10 + number}")[ipv6]


def both_addresses(address: str) -> tuple[str, str]:
    """Returns the IPv4 and IPv6 addresses of an underlay interface, given either one."""
    number = re.split("[.:]", address)[-1]
    return f"10.99.0.{number}", f"fd10:99::{number}"


def client_address(number: int) -> str:
    """Returns the underlay address of a client, numbered from 1 to CLIENT_COUNT_MAX."""
    return f"10.99.0.{200 + number}"


def checked_name(name: str, what: str) -> str:
    """Returns `name`. Raises LabError if it is unfit for paths, interfaces and cgroups."""
    if _NAME.fullmatch(name) is None:
        raise LabError(
            f"{what} {name!r} is not possible: use 1 to {NAME_LENGTH_MAX} of a-z, 0-9 and '-', not '-' first"
        )
    return name


@dataclass(frozen=True)
class LabPaths:
    """Locates a lab's files."""

    run: Path  # holds lab.json, and a folder per host with fairwayd.sock
    state: Path  # holds a folder per host with its persistent data

    def host_run(self, host: str) -> Path:
        return self.run / host

    def host_state(self, host: str) -> Path:
        return self.state / host

    def disk(self, host: str) -> Path:
        """Returns the folder that is the host's /var/lib/fairway."""
        return self.state / host / "fairway"

    def socket(self, host: str) -> Path:
        return self.run / host / "fairwayd.sock"

    def log(self, host: str, program: str) -> Path:
        return self.state / host / "log" / f"{program}.log"

    @property
    def record(self) -> Path:
        return self.run / "lab.json"


def lab_paths(name: str, state_folder: Path | None) -> LabPaths:
    """Returns a lab's paths. `state_folder` defaults to one under $TMPDIR or /var/lib/fairway-lab."""
    if state_folder is None:
        temporary = os.environ.get("TMPDIR")
        root = Path(temporary) / "fairway-lab" if temporary else STATE_ROOT
        state_folder = root / name
    return LabPaths(run=RUN_ROOT / name, state=state_folder.absolute())
