"""Builds the default seccomp filter, an allow-list under which other system calls fail with EPERM.

`seccomp_syscalls.json` lists the allowed calls in two groups. "always" has the calls that act only on what the process
already has. It is the kernel's unistd.h (x86, ARM) without the calls that affect the whole kernel: keyrings, kexec,
modules, swap, io_uring, userfaultfd, BPF, raw I/O, clocks, mounts, namespaces and handles to any inode.
"with_capability" has the calls that are useful, and allowed, only with a certain capability.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Collection
from pathlib import Path
from typing import Any

# CLONE_NEWNS, NEWCGROUP, NEWUTS, NEWIPC, NEWUSER, NEWPID and NEWNET (linux/sched.h).
CLONE_NAMESPACE_FLAGS = 0x7E02_0000
EPERM = 1
ENOSYS = 38
# Two socket families are refused: AF_ALG (38), the kernel's cryptography, and AF_VSOCK (40), which reaches the
# hypervisor past every network rule. Rules on one argument are alternatives, so they list the allowed families. No
# rule says "above 40", because the filter compares 64 bits while the kernel reads only the lower 32.
AF_ALG = 38
FAMILIES_ABOVE_AF_ALG = (39, 41, 42, 43, 44, 45)
# PER_LINUX, PER_LINUX32, UNAME26 with each, and the query (linux/personality.h).
PERSONALITIES = (0x0, 0x8, 0x2_0000, 0x2_0008, 0xFFFF_FFFF)
ARCHITECTURES = {
    "amd64": ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"],
    "arm64": ["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"],
}


def default_profile(architecture: str, capabilities: Collection[str]) -> dict[str, Any]:
    """Builds `linux.seccomp` for a process with these capabilities."""
    return _profile(architecture, frozenset(capabilities))


@functools.lru_cache(maxsize=64)
def _profile(architecture: str, capabilities: frozenset[str]) -> dict[str, Any]:
    calls = _system_calls()
    names = set(calls["always"])
    for capability, extra_calls in calls["with_capability"].items():
        if capability in capabilities:
            names.update(extra_calls)
    rules: list[dict[str, Any]] = [{"names": sorted(names), "action": "SCMP_ACT_ALLOW"}]
    rules += [_allow_if(["personality"], 0, value, "SCMP_CMP_EQ") for value in PERSONALITIES]
    rules.append(_allow_if(["socket"], 0, AF_ALG, "SCMP_CMP_LT"))
    rules += [_allow_if(["socket"], 0, family, "SCMP_CMP_EQ") for family in FAMILIES_ABOVE_AF_ALG]
    if "CAP_SYS_ADMIN" in capabilities:
        rules.append({"names": ["clone"], "action": "SCMP_ACT_ALLOW"})
    else:
        clone_rule = _allow_if(["clone"], 0, CLONE_NAMESPACE_FLAGS, "SCMP_CMP_MASKED_EQ")
        clone_rule["args"][0]["valueTwo"] = 0
        rules.append(clone_rule)
        # The flags of clone3 are behind a pointer that the filter cannot read. On ENOSYS, libc falls back to clone.
        rules.append({"names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": ENOSYS})
    return {
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": EPERM,
        "architectures": ARCHITECTURES.get(architecture, []),
        "syscalls": rules,
    }


def _allow_if(names: list[str], index: int, value: int, comparison: str) -> dict[str, Any]:
    argument = {"index": index, "value": value, "op": comparison}
    return {"names": names, "action": "SCMP_ACT_ALLOW", "args": [argument]}


@functools.cache
def _system_calls() -> dict[str, Any]:
    content: dict[str, Any] = json.loads((Path(__file__).parent / "seccomp_syscalls.json").read_text())
    return content
