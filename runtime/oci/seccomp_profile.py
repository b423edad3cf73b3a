"""Converts a Docker seccomp profile for a given container and host.

Docker's format (https://docs.docker.com/engine/security/seccomp/) extends OCI's with rules that apply only to certain
capabilities, architectures or kernel versions.
"""

from __future__ import annotations

import json
import platform
from typing import Any

from proto.rules.container_rules import seccomp_problem
from runtime.errors import InvalidRequest
from runtime.oci.seccomp import ARCHITECTURES

_RULE_KEYS = ("action", "errnoRet", "args")


def from_docker(text: str, architecture: str, capabilities: frozenset[str], kernel: str = "") -> dict[str, Any]:
    """Builds `linux.seccomp` for "amd64" or "arm64".

    `kernel` is a release, by default this host's. Raises InvalidRequest.
    """
    if problem := seccomp_problem(text):
        raise InvalidRequest(f"security_opt seccomp: {problem}")
    profile = json.loads(text)
    version = _version(kernel or platform.release())
    section: dict[str, Any] = {
        "defaultAction": profile["defaultAction"],
        "architectures": _architectures(profile, architecture),
        "syscalls": [
            _rule(rule) for rule in profile.get("syscalls") or [] if _applies(rule, architecture, capabilities, version)
        ],
    }
    for key in ("defaultErrnoRet", "flags"):
        if key in profile:
            section[key] = profile[key]
    return section


def _architectures(profile: dict[str, Any], architecture: str) -> list[str]:
    defaults = ARCHITECTURES.get(architecture, [])
    for entry in profile.get("archMap") or []:
        if isinstance(entry, dict) and entry.get("architecture") in defaults[:1]:
            return [entry["architecture"], *(entry.get("subArchitectures") or [])]
    return list(profile.get("architectures") or defaults)


def _applies(rule: dict[str, Any], architecture: str, capabilities: frozenset[str], version: tuple[int, ...]) -> bool:
    includes = rule.get("includes") or {}
    excludes = rule.get("excludes") or {}
    if architecture in (excludes.get("arches") or []) or capabilities & set(excludes.get("caps") or []):
        return False
    if (kernel_min := excludes.get("minKernel")) and version >= _version(kernel_min):
        return False
    if (arches := includes.get("arches")) and architecture not in arches:
        return False
    if (kernel_min := includes.get("minKernel")) and version < _version(kernel_min):
        return False
    return set(includes.get("caps") or []) <= capabilities


def _rule(rule: dict[str, Any]) -> dict[str, Any]:
    fields = {key: rule[key] for key in _RULE_KEYS if rule.get(key) is not None}
    return {"names": rule.get("names") or [rule["name"]], **fields}


def _version(text: str) -> tuple[int, ...]:
    """Parses "6.1.0-18-amd64" as (6, 1)."""
    parts = text.split("-")[0].split(".")[:2]
    return tuple(int(part) if part.isdigit() else 0 for part in parts)
