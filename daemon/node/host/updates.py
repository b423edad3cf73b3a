"""Detects whether this host needs a reboot or has security updates to install. All calls block."""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
from pathlib import Path

from spec.formatting import names_text

APT_S_MAX = 60.0
_ROOT = Path("/")
_REPLACED = re.compile(rb" (/(?:usr/)?lib\S*\.so[.\d]*)(?:\.dpkg-new|;[0-9a-f]+)? \(deleted\)$", re.MULTILINE)
_SECURITY = re.compile(r"^Inst (\S+) [^(\n]*\(\S+ [^)\n]*-security", re.MULTILINE | re.IGNORECASE)
# What follows the version: "cloud-amd64" of 6.1.0-28-cloud-amd64 and of 6.12.38+deb13-cloud-amd64.
_FLAVOUR = re.compile(r"-([a-z].*)")


def reboot_reasons(running_kernel: str, root: Path = _ROOT) -> list[str]:
    """Returns a message for each reason to reboot."""
    reasons = []
    installed = [path.name.partition("-")[2] for path in (root / "boot").glob("vmlinu[xz]-*")]
    alike = [each for each in installed if _FLAVOUR.findall(each) == _FLAVOUR.findall(running_kernel)]
    newest = max([running_kernel, *alike], key=lambda release: [int(each) for each in re.findall(r"\d+", release)])
    if newest != running_kernel:
        reasons.append(f"kernel {newest} is installed and {running_kernel} is running")
    if libraries := _replaced_libraries(root):
        reasons.append(f"programs use old versions of {names_text(libraries, 'libraries')}")
    if (root / "run/reboot-required").exists():
        reasons.append("a package has created /run/reboot-required")
    return reasons


def _replaced_libraries(root: Path) -> list[str]:
    found: set[bytes] = set()
    for process in (root / "proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it has ended
            if (process / "root").samefile(root):  # those of containers come with their images
                maps = (process / "maps").read_bytes()
                found.update(_REPLACED.findall(maps) if b"(deleted)" in maps else ())
    return sorted({each.rpartition(b"/")[2].decode(errors="replace") for each in found})


def packages_stamp() -> tuple[int, ...]:
    """Returns a value that changes when packages are installed or their lists are updated."""
    paths = map(Path, ("/var/lib/dpkg/status", "/var/lib/apt/lists", "/boot", "/run/reboot-required"))
    return tuple(path.stat().st_mtime_ns if path.exists() else 0 for path in paths)


def security_updates() -> list[str]:
    """Returns pending security updates by apt's current lists, without fetching. Raises OSError, SubprocessError."""
    if not any(Path("/var/lib/apt/lists").glob("*_Packages*")):
        return []
    argv = ["nice", "apt-get", "--simulate", "-o", "Debug::NoLocking=1", "dist-upgrade"]
    environment = {"PATH": os.defpath, "LC_ALL": "C"}
    done = subprocess.run(
        argv, stdin=subprocess.DEVNULL, capture_output=True, env=environment, timeout=APT_S_MAX, check=True
    )
    return security_packages(done.stdout.decode(errors="replace"))


def security_packages(simulation: str) -> list[str]:
    """Returns the packages that the output of `apt-get --simulate` takes from a security archive."""
    return sorted(set(_SECURITY.findall(simulation)))
