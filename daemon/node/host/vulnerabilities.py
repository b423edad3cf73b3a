"""Detects container runtimes with known vulnerabilities that expose a host through its tasks. Does no I/O."""

from __future__ import annotations

import re
from dataclasses import dataclass

from proto.doctor_pb2 import FINDING_LEVEL_WARNING, Finding

_VERSION = re.compile(r"(\d+)\.(\d+)\.(\d+)")
_DEBIAN = re.compile(r"(\d+\.\d+\.\d+)\S*\+deb\d+u(\d+)")


@dataclass(frozen=True)
class _Vulnerability:
    program: str
    effect: str
    cve_ids: str
    # The first fixed release of each minor version; all later minor versions have the fix.
    fixed: tuple[tuple[int, int, int], ...]
    # For each Debian release: the upstream version that it ships, and the number of its update that has the fix.
    debian: tuple[tuple[str, int], ...] = ()


_VULNERABILITIES = (
    _Vulnerability(
        "runc",
        "lets a container write to files of its host",
        "CVE-2025-31133, CVE-2025-52565, CVE-2025-52881",
        ((1, 2, 8), (1, 3, 3), (1, 4, 0)),
    ),
    _Vulnerability("runc", "lets a container reach its host's files", "CVE-2024-21626", ((1, 1, 12),), (("1.1.5", 1),)),
    _Vulnerability(
        "containerd",
        "lets every user of the host read what its tasks were started with",
        "CVE-2024-25621",
        ((1, 7, 29), (2, 0, 7), (2, 1, 5), (2, 2, 0)),
        (("1.6.20", 2), ("1.7.24", 1)),
    ),
)


def known_vulnerabilities(program: str, version_text: str) -> list[Finding]:
    """Returns findings for the output of `program --version`, or none if it names no version."""
    match = _VERSION.search(version_text)
    if match is None:
        return []
    version = (int(match[1]), int(match[2]), int(match[3]))
    open_vulnerabilities = [
        vulnerability
        for vulnerability in _VULNERABILITIES
        if vulnerability.program == program and not _is_fixed(vulnerability, version, version_text)
    ]
    if not open_vulnerabilities:
        return []
    effects = "; ".join(
        f"it {vulnerability.effect} ({vulnerability.cve_ids})" for vulnerability in open_vulnerabilities
    )
    fixed_versions = ", ".join(".".join(map(str, version)) for version in open_vulnerabilities[0].fixed)
    project = {"runc": "opencontainers/runc", "containerd": "containerd/containerd"}[program]
    path_hint = " as /usr/local/sbin/runc" if program == "runc" else ""  # that folder comes first in containerd's PATH
    return [
        Finding(
            level=FINDING_LEVEL_WARNING,
            check="security",
            message=f"{program} {match[0]} has known security holes: {effects}",
            advice=f"install the updates of the host's distribution, or {program} {fixed_versions} or later from "
            f"https://github.com/{project}/releases{path_hint}",
        )
    ]


def _is_fixed(vulnerability: _Vulnerability, version: tuple[int, int, int], version_text: str) -> bool:
    for release, update in vulnerability.debian:
        if any(match[1] == release and int(match[2]) >= update for match in _DEBIAN.finditer(version_text)):
            return True
    first_fixed = next((fixed for fixed in vulnerability.fixed if fixed[:2] == version[:2]), None)
    return version >= first_fixed if first_fixed is not None else version > vulnerability.fixed[-1]
