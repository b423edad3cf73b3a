"""Validates container settings, for both the command line and the runtime.

Each `*_problem` function returns an error message, or "" if the value is valid.
"""

from __future__ import annotations

import json
import re
from typing import Any

# The resources of setrlimit(2), as Docker names them.
ULIMITS = frozenset(
    [
        "as",
        "core",
        "cpu",
        "data",
        "fsize",
        "locks",
        "memlock",
        "msgqueue",
        "nice",
        "nofile",
        "nproc",
        "rss",
        "rtprio",
        "rttime",
        "sigpending",
        "stack",
    ]
)
LOG_SIZE_BYTES_MIN = 16 << 10  # for one log file; it must hold the longest record
LOG_SIZE_BYTES_MAX = 256 << 20
LOG_FILES_MAX = 100
LOG_AGE_S_MIN = 60
LOG_AGE_S_MAX = 366 * 86_400
LOG_LINES_PER_S_MAX = 10_000_000
LOG_BYTES_PER_S_MIN = 1 << 10
LOG_BYTES_PER_S_MAX = 10 << 30
HOOKS_MAX = 16  # per kind of lifecycle hook
INIT_TASKS_MAX = 16
CPU_SHARES_MIN = 2
CPU_SHARES_MAX = 262_144
CPU_PERIOD_US_MIN = 1_000
CPU_PERIOD_US_MAX = 1_000_000
CORES_MAX = 8192
OOM_SCORE_ADJ_MAX = 1000
SECCOMP_BYTES_MAX = 64 << 10  # every task that uses the profile carries a copy
UNCONFINED = "unconfined"
RUNC = "runc"  # the default runtime
SHIM_PREFIX = "io.containerd."

# These sysctls belong to a container's own namespace. Others affect the whole host (namespaces(7), ipc(7)).
_IPC_SYSCTLS = frozenset(
    f"kernel.{name}" for name in ["msgmax", "msgmnb", "msgmni", "sem", "shmall", "shmmax", "shmmni", "shm_rmid_forced"]
)
_CORES = re.compile(r"[0-9]{1,5}(-[0-9]{1,5})?")
_RUNTIME = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}")
_SHIM = re.compile(r"io\.containerd\.[a-z0-9-]{1,40}\.v[0-9]{1,3}")
_SYSCTL = re.compile(r"[A-Za-z0-9_.*/:-]+")
_HOST_NAME_SYSCTLS = {"kernel.hostname": "hostname", "kernel.domainname": "domainname"}
# Container runtimes read the annotations with these prefixes.
_RESERVED_ANNOTATIONS = (
    "io.containerd.",
    "org.systemd.",
    "run.oci.",  # crun
    "io.katacontainers.",
    "dev.gvisor.",
    "io.kubernetes.cri",  # Kata, gVisor and CRI-O read the container's type from these
    "cdi.k8s.io/",  # devices
    "nvidia.cdi.k8s.io/",
)
_ANNOTATION = re.compile(r"[!-~]{1,253}")
STORAGE_LEVEL_FILE_SYSTEMS = ("smb3", "ceph", "glusterfs")  # usable once every host has Fairway 0.3 (feature level 4)
REMOTE_FILE_SYSTEMS = ("nfs", "nfs4", "cifs", *STORAGE_LEVEL_FILE_SYSTEMS)
# The propagation modes of a bind mount, as mount(8) names them.
PROPAGATIONS = ("private", "rprivate", "slave", "rslave", "shared", "rshared")
# The tmpfs options that have no field of their own (mount(8), tmpfs(5)).
_TMPFS_FLAGS = frozenset(
    ["async", "defaults", "dirsync", "sync", "strictatime", "nostrictatime"]
    + [f"{no}{name}" for name in ("atime", "dev", "diratime", "exec", "mand", "relatime", "suid") for no in ("", "no")]
)
_TMPFS_VALUES = {
    "uid": re.compile(r"[0-9]{1,10}"),
    "gid": re.compile(r"[0-9]{1,10}"),
    "nr_inodes": re.compile(r"[0-9]{1,12}[kKmMgG]?"),
    "nr_blocks": re.compile(r"[0-9]{1,12}[kKmMgG]?"),
    "mpol": re.compile(r"[a-z]{4,12}(=[a-z]{1,10})?(:[0-9-]{1,40})?"),
}
_SECCOMP_ACTIONS = frozenset(
    f"SCMP_ACT_{name}" for name in ["ALLOW", "ERRNO", "KILL", "KILL_PROCESS", "KILL_THREAD", "LOG", "TRAP", "TRACE"]
)
_SECCOMP_KEYS = frozenset({"defaultAction", "defaultErrnoRet", "archMap", "architectures", "syscalls", "flags"})


def sysctl_problem(name: str) -> str:
    if name in _HOST_NAME_SYSCTLS:
        return f"say it by {_HOST_NAME_SYSCTLS[name]}"
    if not _SYSCTL.fullmatch(name) or ".." in name or "/" in name:
        return "it is not the name of a kernel setting such as net.core.somaxconn"
    if name in _IPC_SYSCTLS or name.startswith(("fs.mqueue.", "net.")):
        return ""
    return "it is the whole host's: only net.*, fs.mqueue.* and the kernel's of System V IPC are a container's own"


def tmpfs_option_problem(option: str) -> str:
    """Validates a tmpfs option other than size, mode, ro and rw."""
    name, equals, value = option.partition("=")
    if not equals and name in _TMPFS_FLAGS:
        return ""
    if name in _TMPFS_VALUES:
        return "" if _TMPFS_VALUES[name].fullmatch(value) else f"the tmpfs option {name} cannot be {value!r}"
    return f"{option!r} is not an option of a tmpfs; use size, mode, uid, gid, nr_inodes, exec, suid, dev, ro or rw"


def remote_option_problem(option: str) -> str:
    """Validates a mount(8) option for a network file system."""
    if re.fullmatch(r"[!-+\--~]{1,256}", option):
        return ""
    name = option.partition("=")[0][:40]  # the value may be a password
    return f"{name!r} is not an option of mount(8): use at most 256 ASCII characters, without spaces or commas"


def ipc_sysctl(name: str) -> bool:
    """Returns whether a sysctl belongs to the IPC namespace (ipc_namespaces(7))."""
    return name in _IPC_SYSCTLS or name.startswith("fs.mqueue.")


def runtime_problem(name: str) -> str:
    if _RUNTIME.fullmatch(name) or _SHIM.fullmatch(name):
        return ""
    return f"{name!r} is neither a runtime's program, as crun, nor a shim of containerd, as io.containerd.kata.v2"


def annotation_problem(name: str) -> str:
    if not _ANNOTATION.fullmatch(name):
        return "a name is printable ASCII without spaces, at most 253 characters"
    reserved_prefix = next((prefix for prefix in _RESERVED_ANNOTATIONS if name.startswith(prefix)), "")
    return f"names that begin with {reserved_prefix} are for the container runtime itself" if reserved_prefix else ""


def seccomp_problem(text: str) -> str:
    """Validates a profile in Docker's format (https://docs.docker.com/engine/security/seccomp/)."""
    if text in ("", UNCONFINED):
        return ""
    if len(text.encode()) > SECCOMP_BYTES_MAX:
        return f"a seccomp profile has at most {SECCOMP_BYTES_MAX} bytes"
    try:
        profile = json.loads(text)
    except ValueError as error:
        return f"the seccomp profile is not JSON: {error}"
    except RecursionError:
        return "the seccomp profile is nested too deeply"
    if not isinstance(profile, dict):
        return "the seccomp profile is not a JSON object"
    if unknown_keys := sorted(profile.keys() - _SECCOMP_KEYS):
        return f"the seccomp profile has {unknown_keys[0]!r}, which is not supported"
    if profile.get("defaultAction") not in _SECCOMP_ACTIONS:
        return "the seccomp profile has no defaultAction such as SCMP_ACT_ERRNO"
    if not isinstance(profile.get("archMap", []), list) or not isinstance(profile.get("syscalls", []), list):
        return "archMap and syscalls of a seccomp profile are lists"
    return next((problem for rule in profile.get("syscalls") or [] if (problem := _rule_problem(rule))), "")


def _rule_problem(rule: Any) -> str:
    if not isinstance(rule, dict) or rule.get("action") not in _SECCOMP_ACTIONS:
        return "each of a seccomp profile's syscalls has an action such as SCMP_ACT_ALLOW"
    names = rule.get("names", [rule["name"]] if "name" in rule else None)
    if not isinstance(names, list) or not names or not all(isinstance(name, str) for name in names):
        return "each of a seccomp profile's syscalls has names"
    for key in ("includes", "excludes"):
        if not isinstance(rule.get(key) or {}, dict):
            return f"{key} of a seccomp profile's syscalls is an object"
    return "" if isinstance(rule.get("args") or [], list) else "args of a seccomp profile's syscalls is a list"


def ulimit_problem(name: str, soft: int, hard: int) -> str:
    """Validates a resource limit. -1 means unlimited."""
    if name not in ULIMITS:
        return f"{name!r} is not one of {', '.join(sorted(ULIMITS))}"
    if soft < -1 or hard < -1:
        return "a limit is at least 0; -1 is none"
    if hard != -1 and (soft == -1 or soft > hard):
        return f"the soft limit {soft} is above the hard one, {hard}"
    return ""


def device_problem(source: str, target: str, permissions: str) -> str:
    for path in (source, target):
        if not path.startswith("/dev/") or ".." in path.split("/") or path.rstrip("/") == "/dev":
            return f"{path!r} is not a path below /dev"
    if not permissions or set(permissions) - set("rwm") or len(set(permissions)) != len(permissions):
        return f"{permissions!r} is not made of r, w and m"
    return ""


def cores_problem(text: str) -> str:
    """Validates a list of cores, such as "0-3,6"."""
    for part in text.split(","):
        if _CORES.fullmatch(part) is None:
            return f'{text!r} is not a list of cores; write it like "0-3,6"'
        first, _, last = part.partition("-")
        if int(last or first) < int(first) or int(last or first) >= CORES_MAX:
            return f"{text!r} has the cores {part}, which cannot be"
    return ""


def cores_of(text: str) -> frozenset[int]:
    """Parses a valid list of cores."""
    cores: set[int] = set()
    for part in filter(None, text.split(",")):
        first, _, last = part.partition("-")
        cores.update(range(int(first), int(last or first) + 1))
    return frozenset(cores)
