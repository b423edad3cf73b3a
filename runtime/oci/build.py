"""Builds a container's OCI runtime specification with Docker's defaults. Does no I/O.

Format: https://github.com/opencontainers/runtime-spec, version 1.0.2.

`spec` is Fairway's description of a container, from which the OCI specification is built. `spec.shares` holds its
kernel settings for CPU and swap.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from proto import objects_pb2
from proto.rules.container_rules import UNCONFINED
from runtime import signals
from runtime.cgroups import CgroupHost
from runtime.errors import InvalidRequest
from runtime.images.users import ProcessUser
from runtime.model import ContainerRequest, ImageConfig
from runtime.oci import capabilities, kernel_shares, seccomp, seccomp_profile
from runtime.oci import mounts as oci_mounts
from runtime.oci import settings as container_settings
from spec.container import device_rule

DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
PIDS_DEFAULT = 4096
SHIM_GROUP_ANNOTATION = "io.containerd.runc.v2.group"


@dataclass(frozen=True)
class HostFacts:
    """Holds the host's properties that affect the specification."""

    architecture: str  # "amd64" or "arm64"
    cgroup: CgroupHost
    cgroup_parent: str
    capabilities: tuple[str, ...] = capabilities.ALL  # those that the daemon is able to grant
    seccomp: bool = True
    apparmor: bool = False
    apparmor_default: str = ""  # the profile for confined containers that name none
    recursive_read_only: bool = False  # whether submounts can be made read-only too
    init_path: Path | None = None
    oom_score_adj_min: int = 0
    ulimits_max: Mapping[str, int] = field(default_factory=dict)  # highest hard limit by name, such as "nofile"


def build(request: ContainerRequest, image: ImageConfig, user: ProcessUser, host: HostFacts) -> dict[str, Any]:
    """Returns the complete specification. Raises InvalidRequest if the request cannot be met."""
    spec = request.spec
    hostname = request.hostname or request.id[:12]
    granted = capabilities.effective(["ALL"] if spec.privileged else spec.cap_add, spec.cap_drop, host.capabilities)
    annotations = container_settings.own_annotations(spec)
    if request.shim_group:
        annotations[SHIM_GROUP_ANNOTATION] = request.shim_group
    init = host.init_path if spec.init else None
    if spec.init and init is None:
        raise InvalidRequest("init: true needs the program tini on the host (Debian package: tini)")
    linux: dict[str, Any] = {
        "namespaces": _namespaces(request, host),
        "cgroupsPath": f"/{host.cgroup_parent.strip('/')}/{request.id}",
        "resources": resources(request.resources, host.cgroup, spec.shares),
        "maskedPaths": [] if spec.privileged else oci_mounts.MASKED_PATHS,
        "readonlyPaths": [] if spec.privileged else oci_mounts.READ_ONLY_PATHS,
        "sysctl": container_settings.sysctls(spec),
    }
    if request.devices:
        linux["devices"] = container_settings.device_nodes(request.devices)
        linux["resources"]["devices"] += container_settings.device_rules(request.devices)
    try:
        linux["resources"]["devices"] += map(device_rule, spec.device_rules)
    except ValueError as error:
        raise InvalidRequest(f"device_cgroup_rules: {error}") from error
    if spec.privileged:
        linux["resources"]["devices"] = oci_mounts.ALL_DEVICES
    if propagation := oci_mounts.root_propagation(request.mounts):
        linux["rootfsPropagation"] = propagation
    if (profile := _seccomp(spec, host, granted)) is not None:
        linux["seccomp"] = profile
    return {
        "ociVersion": "1.0.2",
        "process": _process(request, image, user, granted, hostname, host),
        "root": {"path": "rootfs", "readonly": spec.read_only},
        "hostname": hostname,
        "mounts": _mounts(request, host, init),
        "annotations": annotations,
        "linux": linux,
    }


def _mounts(request: ContainerRequest, host: HostFacts, init: Path | None) -> list[dict[str, Any]]:
    spec = request.spec
    files = tuple(replace(file, read_only=True) for file in request.files) if spec.read_only else request.files
    task_mounts = oci_mounts.task_mounts(request.mounts, files, init, host.recursive_read_only)
    base = oci_mounts.base_mounts(
        host.cgroup.version, spec.shm_size_bytes, privileged=spec.privileged, host_ipc=spec.host_ipc
    )
    if any(mount["destination"] == oci_mounts.SHM for mount in task_mounts):
        base = [mount for mount in base if mount["destination"] != oci_mounts.SHM]
    return base + task_mounts


def _seccomp(spec: objects_pb2.ContainerSpec, host: HostFacts, granted: Iterable[str]) -> dict[str, Any] | None:
    """Returns the seccomp filter, or None if unconfined. Raises InvalidRequest."""
    if spec.seccomp_profile == UNCONFINED or (spec.privileged and not spec.seccomp_profile):
        return None
    if not spec.seccomp_profile:
        return seccomp.default_profile(host.architecture, tuple(granted)) if host.seccomp else None
    if not host.seccomp:
        raise InvalidRequest("security_opt seccomp: this host's kernel cannot filter system calls")
    return seccomp_profile.from_docker(spec.seccomp_profile, host.architecture, frozenset(granted))


def arguments(spec: objects_pb2.ContainerSpec, image: ImageConfig) -> list[str]:
    """Returns the entrypoint followed by the command.

    The spec overrides the image, and overriding the entrypoint also drops the image's command. Raises InvalidRequest if
    both are empty.
    """
    entrypoint = list(spec.entrypoint.values) if spec.HasField("entrypoint") else list(image.entrypoint)
    if entrypoint == [""]:  # Docker's way to clear it
        entrypoint = []
    if spec.HasField("command"):
        command = list(spec.command.values)
    else:
        command = [] if spec.HasField("entrypoint") else list(image.command)
    if not entrypoint + command:
        raise InvalidRequest(f"image {spec.image} has no command: give the service a command or entrypoint")
    return entrypoint + command


def environment(
    image: ImageConfig,
    extra: Mapping[str, str],
    overrides: Mapping[str, str],
    *,
    home: str,
    hostname: str,
    tty: bool,
) -> list[str]:
    """Returns "NAME=value" entries from the defaults, the image, `extra` and `overrides`. Later sources win."""
    merged = {"PATH": DEFAULT_PATH, "HOSTNAME": hostname}
    if tty:
        merged["TERM"] = "xterm"
    merged |= dict(_pair(line) for line in image.environment)
    merged |= dict(extra) | dict(overrides)
    merged.setdefault("HOME", home)
    for name in merged:
        if not name or "=" in name or "\0" in name + merged[name]:
            raise InvalidRequest(f"environment variable {name!r}: a name is not empty and has no = or NUL")
    return [f"{name}={value}" for name, value in merged.items()]


def stop_signal(spec: objects_pb2.ContainerSpec, image: ImageConfig) -> int:
    """Returns the number of the signal that asks the container to stop."""
    return signals.number_of(spec.stop_signal or image.stop_signal or "SIGTERM")


def resources(
    requested: objects_pb2.Resources, host: CgroupHost, shares: objects_pb2.KernelShares | None = None
) -> dict[str, Any]:
    """Builds `linux.resources`. Raises InvalidRequest if limits conflict or are too small."""
    shares = shares or objects_pb2.KernelShares()
    result: dict[str, Any] = {"devices": oci_mounts.device_rules()}
    if memory := kernel_shares.memory(requested, shares, host):
        result["memory"] = memory
    if cpu := kernel_shares.cpu(requested, shares, host):
        result["cpu"] = cpu
    if unified := kernel_shares.unified(requested, shares, host):
        result["unified"] = unified
    if requested.pids_limit >= 0:
        result["pids"] = {"limit": requested.pids_limit or PIDS_DEFAULT}
    return result


def _namespaces(request: ContainerRequest, host: HostFacts) -> list[dict[str, str]]:
    spec = request.spec
    shared = {
        "pid": spec.host_processes,
        "ipc": spec.host_ipc,
        "cgroup": spec.host_cgroups or host.cgroup.version != "v2",
    }
    kinds = [kind for kind in ("pid", "ipc", "uts", "mount", "cgroup") if not shared.get(kind)]
    entries = [{"type": kind} for kind in kinds]
    if request.network_namespace is not None:
        entries.append({"type": "network", "path": str(request.network_namespace)})
    elif not request.spec.host_network:
        entries.append({"type": "network"})
    return entries


def _process(
    request: ContainerRequest,
    image: ImageConfig,
    user: ProcessUser,
    granted: Iterable[str],
    hostname: str,
    host: HostFacts,
) -> dict[str, Any]:
    spec = request.spec
    arguments_ = arguments(spec, image)
    if spec.init:
        # Unless tini is PID 1, it adopts orphans only as a subreaper (-s).
        is_pid_1 = not spec.host_processes and (request.joined is None or "pid" not in request.joined.kinds)
        arguments_ = [oci_mounts.INIT_TARGET, *([] if is_pid_1 else ["-s"]), "--", *arguments_]
    process: dict[str, Any] = {
        "terminal": spec.tty,
        "user": user_entry(user),
        "args": arguments_,
        "env": environment(
            image, request.environment, spec.environment, home=user.home, hostname=hostname, tty=spec.tty
        ),
        "cwd": working_dir(spec.working_dir or image.working_dir),
        "capabilities": capability_sets(granted, user.uid),
        "noNewPrivileges": spec.no_new_privileges,
        "oomScoreAdj": container_settings.oom_score(spec, host.oom_score_adj_min),
        "rlimits": container_settings.limits(spec, host.ulimits_max),
    }
    if profile := _apparmor(request, host):
        process["apparmorProfile"] = profile
    if spec.tty:
        process["consoleSize"] = {"width": 80, "height": 24}
    return process


def _apparmor(request: ContainerRequest, host: HostFacts) -> str:
    """Returns the AppArmor profile's name, or "" for none. Raises InvalidRequest."""
    profile = request.spec.apparmor_profile
    if profile and profile != UNCONFINED and not host.apparmor:
        raise InvalidRequest(f"security_opt apparmor:{profile}: this host has no AppArmor")
    if profile:
        return profile if host.apparmor else ""
    return host.apparmor_default if request.confined and not request.spec.privileged else ""


def user_entry(user: ProcessUser) -> dict[str, Any]:
    return {"uid": user.uid, "gid": user.gid, "additionalGids": list(user.additional_gids)}


def capability_sets(granted: Iterable[str], uid: int) -> dict[str, list[str]]:
    """Grants root the capabilities. Other users can gain them only through setuid or file capabilities."""
    names = list(granted)
    if uid == 0:
        return {"bounding": names, "effective": names, "permitted": names}
    return {"bounding": names, "effective": [], "permitted": []}


def working_dir(text: str) -> str:
    """Returns the working directory, "/" by default. Raises InvalidRequest if it is relative."""
    if not text:
        return "/"
    if not text.startswith("/"):
        raise InvalidRequest(f"working_dir {text!r}: it must be an absolute path in the container")
    return text


def _pair(line: str) -> tuple[str, str]:
    name, _, value = line.partition("=")
    return name, value
