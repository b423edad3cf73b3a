"""Defines the immutable types of the container runtime's API."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from proto import objects_pb2

ContainerState = Literal["created", "running", "stopped", "paused"]

# The exit code of a container whose exit was not observed, because the host lost power or its shim was killed.
EXIT_CODE_UNKNOWN = 255


@dataclass(frozen=True)
class RuntimeSettings:
    """Holds the runtime's paths, defaults and limits."""

    socket: Path  # containerd's socket path; at most 107 bytes long
    runc_root: Path  # runc's state; must not be shared with another daemon
    log_folder: Path  # logs of tasks: log_folder/<task id>/<number>.log
    run_folder: Path  # FIFOs and other things that need not survive a reboot
    namespace: str = "fairway"
    cgroup_parent: str = "/fairway"
    snapshotter: str = "overlayfs"
    log_size_bytes_max: int = 10 * 1024 * 1024  # per file
    log_files_max: int = 3  # per task
    init_path: Path = Path("/usr/bin/tini-static")  # bind-mounted where a container asks for `init`
    parallel_starts_max: int = 8
    user_ids_first: int = 0  # first host ID for user namespaces (runtime/oci/user_namespaces.py); 0 disables them
    runtimes: tuple[str, ...] = ()  # allowed in addition to runc (runtime/containerd/runtimes.py)
    allowed_devices: tuple[Path, ...] = ()  # host devices that containers may use; a folder allows all inside it
    cdi_folders: tuple[Path, ...] = (Path("/etc/cdi"), Path("/var/run/cdi"))  # CDI specifications; the last wins


@dataclass(frozen=True)
class BindMount:
    source: Path
    target: str  # absolute path in the container
    read_only: bool = False
    # (st_dev, st_ino) that the source must still have when it is mounted. None disables the check.
    identity: tuple[int, int] | None = None
    propagation: str = ""  # as in mount(8), such as "rslave"; empty means private
    flags: tuple[str, ...] = ()  # such as "nosuid"; needed because a remount drops the source's flags


@dataclass(frozen=True)
class TmpfsMount:
    target: str
    size_bytes: int = 0  # 0 means half of the host's memory
    mode: int = 0  # 0 means 01777
    read_only: bool = False
    options: tuple[str, ...] = ()  # additional mount(8) options; the last wins a conflict


@dataclass(frozen=True)
class Device:
    """Describes a device file to create in a container. The kernel identifies it by kind and numbers."""

    target: str  # absolute path in the container
    kind: str  # "c" or "b"
    major: int
    minor: int
    permissions: str  # a subset of "rwm"
    mode: int = 0o666
    uid: int = 0
    gid: int = 0


@dataclass(frozen=True)
class Joins:
    """Names the namespaces to share with a running container; see runtime/oci/joined_namespaces.py."""

    container_id: str
    kinds: tuple[str, ...]


@dataclass(frozen=True)
class ContainerRequest:
    """Describes a container to create. `id` names it in containerd, the cgroup tree and the log folder."""

    id: str
    image_digest: str  # of the manifest, "sha256:..."
    spec: objects_pb2.ContainerSpec
    resources: objects_pb2.Resources
    labels: Mapping[str, str] = field(default_factory=dict)
    # Key of the writable layer, which may be that of an earlier container of the same image; defaults to `id`.
    layer: str = ""
    hostname: str = ""  # defaults to the first 12 characters of the id
    network_namespace: Path | None = None  # None creates one with only loopback, unless spec.host_network is set
    mounts: tuple[BindMount | TmpfsMount, ...] = ()
    files: tuple[BindMount, ...] = ()  # single files such as /etc/hosts, mounted last
    shim_group: str = ""  # containers of one group share a shim process; empty means a separate shim
    devices: tuple[Device, ...] = ()
    allowed_devices: tuple[Path, ...] = ()  # devices that spec.devices may name, besides those in RuntimeSettings
    configured_devices: bool = True  # whether RuntimeSettings.allowed_devices are allowed too
    cdi_devices: tuple[str, ...] = ()  # "vendor.com/class=name", of this host's CDI specifications
    environment: Mapping[str, str] = field(default_factory=dict)  # overrides the image's, but not spec.environment
    joined: Joins | None = None  # None if it shares no namespaces with another container
    confined: bool = False  # use Fairway's AppArmor profile, unless it is privileged or spec names another
    own_log_receiver: bool = True  # whether its logs may go to this host or the host's metadata service
    closed_to_logs: tuple[str, ...] = ()  # CIDRs that its logs must not go to either, if `own_log_receiver` is False
    tenant: str = ""  # the tenant that owns it; tenants take turns when many containers wait to be created
    isolated: bool = False  # whether its tenant is isolated from other tenants


@dataclass(frozen=True)
class ObservedContainer:
    id: str
    labels: Mapping[str, str]
    state: ContainerState
    pid: int = 0  # 0 if no process is running
    exit_code: int = 0  # 0 to 255; EXIT_CODE_UNKNOWN if the exit was not observed
    out_of_memory: bool = False  # one of its processes was OOM-killed
    started_unix_ms: int = 0
    finished_unix_ms: int = 0


class EventKind(enum.Enum):
    EXIT = "exit"
    OOM = "oom"
    RESYNC = "resync"  # events may have been lost, so list the containers again


@dataclass(frozen=True)
class ContainerEvent:
    kind: EventKind
    container_id: str = ""
    exit_code: int = 0
    unix_ms: int = 0


@dataclass(frozen=True)
class ContainerExit:
    exit_code: int
    unix_ms: int
    out_of_memory: bool = False


@dataclass(frozen=True)
class LoadedImage:
    name: str  # normalised: docker.io/library/redis:7
    manifest_digest: str
    config_digest: str
    architecture: str  # the OCI name: amd64, arm64
    operating_system: str
    size_bytes: int  # of all blobs as stored
    volumes: tuple[str, ...] = ()
    runs_nginx: bool = False  # whether its command starts nginx


@dataclass(frozen=True)
class ImageConfig:
    """Holds an image's runtime configuration. `healthcheck` is None if it defines none."""

    architecture: str
    operating_system: str
    diff_ids: tuple[str, ...]
    entrypoint: tuple[str, ...] = ()
    command: tuple[str, ...] = ()
    environment: tuple[str, ...] = ()  # "NAME=value"
    user: str = ""
    working_dir: str = ""
    stop_signal: str = ""
    healthcheck: objects_pb2.Healthcheck | None = None
    volumes: tuple[str, ...] = ()
    labels: Mapping[str, str] = field(default_factory=dict)
