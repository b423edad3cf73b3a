"""Decides whether a server can get Fairway, from the facts that it has reported. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from connection.transport.ssh_scripts import report

# packaging/on_host.sh and packaging/debian/control enforce the same limits during the installation.
ARCHITECTURES = ("amd64", "arm64")
PYTHON_MIN = (3, 11)
GLIBC_MIN = (2, 36)
BUILD_FREE_MIB_MIN = 2048
# A new server may lack Python. The version of its C library then shows whether the system is too old.
FACTS_SCRIPT = f"""
{report("apt", "$(command -v apt-get || true)")}
{report("systemd", "$(ls -d /run/systemd/system 2>/dev/null || true)")}
{report("architecture", "$(dpkg --print-architecture 2>/dev/null || true)")}
{report("python", "$(/usr/bin/python3 -V 2>/dev/null || true)")}
{report("glibc", "$(getconf GNU_LIBC_VERSION 2>/dev/null || true)")}
{report("free-kib", "$(df -Pk /var/lib | tail -n 1 | tr -s ' ' | cut -d ' ' -f 4)")}
"""


def unmet(facts: Mapping[str, str], *, builds: bool) -> Iterator[str]:
    """Yields each requirement that the server does not meet. `builds` says that it would build its own package."""
    if not facts.get("apt"):
        yield "it has no apt-get; hosts need Debian, Ubuntu or Raspberry Pi OS"
        return
    if not facts.get("systemd"):
        yield "systemd does not run there; install Fairway by hand, start containerd and fairwayd, and try again"
    if (architecture := facts.get("architecture")) and architecture not in ARCHITECTURES:
        yield f"Fairway runs on {' and '.join(ARCHITECTURES)}, and this system is {architecture}"
    for key, minimum in (("python", PYTHON_MIN), ("glibc", GLIBC_MIN)):
        match = re.search(r"(\d+)\.(\d+)", facts.get(key, ""))
        if match and (int(match[1]), int(match[2])) < minimum:
            yield f"its system is too old ({facts[key]}); hosts need Debian 12, Ubuntu 24.04 or later"
            break
    free_kib = facts.get("free-kib", "")
    if builds and free_kib.isdecimal() and (free_mib := int(free_kib) >> 10) < BUILD_FREE_MIB_MIN:
        yield f"/var/lib needs {BUILD_FREE_MIB_MIN} MiB of free space to build the package, and has {free_mib} MiB"
