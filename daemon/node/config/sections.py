"""Defines the tables and keys of fairwayd.toml as frozen dataclasses."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from daemon.node.config import checks as check
from proto.rules import ports
from proto.rules.join_addresses import TOKEN_FILE_DEFAULT

DEFAULT_PATH = Path("/etc/fairway/fairwayd.toml")
ABOUT = "about"  # key of the description in a field's metadata

T = TypeVar("T")


def _setting(default: T, rule: Mapping[str, object], about: str) -> T:
    """Declares a setting. `python -m daemon.node.config.reference` generates the manual and sample file from these."""
    return field(default=default, metadata={**rule, ABOUT: about})


class ConfigError(ValueError):
    """The file is unusable. The message names the file, the line if known, the key and the fix."""


@dataclass(frozen=True)
class HostConfig:
    name: str = _setting("", check.node_name_or_empty, "name of this host in the cluster; empty: that of the system")
    state_folder: Path = _setting(Path("/var/lib/fairway"), check.absolute_path, "identity, state and volumes")
    run_folder: Path = _setting(Path("/run/fairway"), check.absolute_path, "sockets and namespaces; lost at reboot")
    advertise_address: str = _setting(
        "", check.unicast_address_or_empty, "address at which other hosts reach this one; empty: detected"
    )
    public_address: str = _setting(
        "",
        check.public_address_or_empty,
        "default of `--public-address` for `init`, `join` and `cluster restore`: where [other sites](sites.md) "
        "reach this host",
    )
    shutdown_drain_ms_max: int = _setting(
        0,
        check.between(0, 1_200_000),
        "how long a shutdown waits for tasks to [move to other hosts](install.md#shutdown), up to 20 minutes; 0: no "
        "drain",
    )


@dataclass(frozen=True)
class ApiConfig:
    listen_address: str = _setting("::", check.address, "address for the gRPC API for clients and hosts")
    port: int = _setting(ports.API, check.port, "port for the gRPC API for clients and hosts")


@dataclass(frozen=True)
class RaftConfig:
    listen_address: str = _setting("::", check.address, "address for consensus between voters")
    port: int = _setting(ports.RAFT, check.port, "port for consensus between voters")


@dataclass(frozen=True)
class JoinConfig:
    listen_address: str = _setting("::", check.address, "address for hosts that join")
    port: int = _setting(ports.JOIN, check.port, "port for hosts that join, and for tokens, invitations and logins")
    addresses: tuple[str, ...] = _setting(
        (),
        check.join_addresses,
        "where this host [joins by itself](joining.md): IP addresses, DNS names, `exec:PROGRAM` or `lan`",
    )
    token_file: Path = _setting(
        Path(TOKEN_FILE_DEFAULT), check.absolute_path, "file with the join token for that; it may appear later"
    )
    labels: tuple[str, ...] = _setting(
        (), check.own_labels, "labels that this host has when it joins or creates a cluster, as `NAME=VALUE`"
    )
    announce: bool = _setting(False, check.any_value, "on a voter, answer hosts that use `lan`; opens 5353/udp (mDNS)")


@dataclass(frozen=True)
class MetricsConfig:
    listen_address: str = _setting("", check.address_or_empty, "address for Prometheus; empty: that of the API")
    port: int = _setting(
        7446, check.between(0, 65_535), "port for [metrics](metrics.md) and service discovery; 0: none"
    )
    open_to_tasks: bool = _setting(
        False, check.any_value, "let tasks, such as a Prometheus in the cluster, reach that port"
    )


@dataclass(frozen=True)
class ContainerdConfig:
    socket: Path = _setting(Path("/run/containerd/containerd.sock"), check.socket_path, "socket of containerd")
    namespace: str = _setting("fairway", check.containerd_name, "containerd namespace")
    runc_root: Path = _setting(Path("/run/fairway-runc"), check.absolute_path, "state of runc")
    cgroup_parent: str = _setting("/fairway", check.cgroup_parent, "control group of all tasks")
    snapshotter: str = _setting("overlayfs", check.containerd_name, "snapshotter")
    parallel_starts_max: int = _setting(
        8, check.between(1, 64), "containers created, started or removed at the same time"
    )
    runtimes: tuple[str, ...] = _setting(
        ("crun",),
        check.runtimes,
        "runtimes that services may use besides runc: names of programs, or full names of containerd shims such as "
        "`io.containerd.kata.v2`. Missing ones are ignored",
    )
    user_ids_first: int = _setting(
        1_900_019_712,
        check.between(0, 4_294_901_759),
        "first of 65,536 host UIDs and GIDs for [user namespaces](compose.md#user-namespaces). Nothing else may use "
        "this range. `0`: no user namespaces on this host",
    )


@dataclass(frozen=True)
class NetworkConfig:
    dns_upstreams: tuple[str, ...] = _setting(
        (), check.dns_upstreams, "DNS servers for external names; empty: those in `/etc/resolv.conf`"
    )
    interface_prefix: str = _setting("fw", check.interface_prefix, "prefix of Fairway's network interfaces")
    host_network_allowed: bool = _setting(
        False, check.any_value, "allow `network_mode: host` on this host, like [`fairway allow`](permissions.md)"
    )
    metadata_service_allowed: bool = _setting(
        False, check.any_value, "allow tasks to use the [cloud metadata service](networking.md#cloud-metadata-service)"
    )


@dataclass(frozen=True)
class ProxyConfig:
    listen_address: str = _setting("::", check.address, "address for [ingress](ingress.md) on ports 80 and 443")
    proxy_protocol: bool = _setting(
        False, check.any_value, "require the PROXY protocol (1 or 2) on these ports; turns HTTP/3 off"
    )
    trusted_hops: int = _setting(
        0, check.between(0, 10), "HTTP proxies in front whose `X-Forwarded-For` and `X-Forwarded-Proto` count"
    )
    trusted_proxies: tuple[str, ...] = _setting(
        (),
        check.address_ranges,
        "address ranges of [proxies in front](ingress.md#behind-a-load-balancer), such as a CDN",
    )
    header_bytes_max: int = _setting(
        60 << 10, check.between(4 << 10, 1 << 20), "size of all headers of a request to a route"
    )
    mesh_header_bytes_max: int = _setting(1 << 20, check.between(4 << 10, 8 << 20), "the same for a call in the mesh")
    response_header_bytes_max: int = _setting(1 << 20, check.between(4 << 10, 8 << 20), "the same for an answer")
    retry_body_bytes_max: int = _setting(
        256 << 10, check.between(1 << 10, 1 << 30), "largest body of a request that is kept for a retry"
    )
    transcode_bytes_max: int = _setting(
        16 << 20, check.between(1 << 10, 1 << 30), "largest request or answer that a route's `transcode` translates"
    )
    http2_streams_max: int = _setting(
        256, check.between(1, 100_000), "requests at once on one HTTP/2 connection to the proxy"
    )
    http2_window_bytes: int = _setting(
        6 << 20, check.between(64 << 10, 1 << 30), "how much of an HTTP/2 upload to a route may be in transit"
    )
    header_timeout_s: int = _setting(
        30, check.between(1, 86_400), "time for the headers of a request to a route, and for a TLS handshake"
    )
    keep_alive_s: int = _setting(620, check.between(1, 86_400), "how long a client's connection stays open unused")
    connect_timeout_s: int = _setting(2, check.between(1, 600), "time to connect to a task, before another is tried")
    connections_max: int = _setting(100_000, check.between(100, 10_000_000), "connections to the proxy")
    rate_limit_clients_max: int = _setting(10_000, check.between(1, 10_000_000), "clients that each rate limit tracks")
    threads: int = _setting(0, check.between(0, 256), "worker threads; 0: one for each core, at most 8")
    memory_bytes_max: int = _setting(
        0,
        check.between(0, 1 << 40),
        "[its heap](ingress.md#memory), at least 256 MiB; 0: a quarter of the host's RAM",
    )
    user_id: int = _setting(
        1_900_019_711, check.between(1, 2_147_483_647), "UID and GID of the proxy. Nothing else may use them"
    )
    page_user_id: int = _setting(
        1_900_019_710, check.between(1, 2_147_483_647), "the same for the process of the web page on a voter"
    )
    program: str = _setting(
        "", check.absolute_path_or_empty, "another build of Envoy, 1.40 or later; empty: Fairway's own"
    )


@dataclass(frozen=True)
class PoolConfig:
    name: str = field(metadata=check.pool_name)
    path: Path = field(metadata=check.absolute_path)
    classes: tuple[str, ...] = field(default=(), metadata=check.any_value)
    size_bytes: int = field(default=0, metadata=check.between(0, 1 << 60))


@dataclass(frozen=True)
class CsiConfig:
    socket: Path = field(metadata=check.socket_path)
    controller_socket: str = field(default="", metadata=check.absolute_path_or_empty)
    secrets_file: str = field(default="", metadata=check.absolute_path_or_empty)


@dataclass(frozen=True)
class StorageConfig:
    volumes_folder: Path = _setting(
        Path("/var/lib/fairway/volumes"),
        check.absolute_path,
        "folder of volumes; if not set, `volumes` in `host.state_folder`",
    )
    allowed_bind_mounts: tuple[str, ...] = _setting(
        (), check.absolute_paths, "host folders that tasks may mount, in addition to [permissions](permissions.md)"
    )
    pools: tuple[PoolConfig, ...] = _setting((), check.pools, "further [disk pools](storage.md#disk-pools)")
    csi: tuple[CsiConfig, ...] = _setting((), check.any_value, "[CSI drivers](csi.md) of this host")
    watchdog: str = _setting(
        "",
        check.absolute_path_or_empty,
        "device that resets the host if its [fence](failover.md#one-writer) fails, such as `/dev/watchdog`",
    )


@dataclass(frozen=True)
class ImagesConfig:
    send_bytes_per_second_max: int = _setting(
        0, check.between(0, 1 << 40), "bandwidth for sending images to other hosts; 0: unlimited"
    )


@dataclass(frozen=True)
class LogsConfig:
    folder: Path = _setting(Path("/var/log/fairway/tasks"), check.absolute_path, "[logs](logs.md) of tasks")
    size_bytes_max: int = _setting(10 << 20, check.between(64 << 10, 1 << 40), "size of a log file")
    files_max: int = _setting(3, check.between(1, 100), "log files for each task")


@dataclass(frozen=True)
class ResourcesConfig:
    cpu_millis: int = _setting(0, check.between(0, 10_000_000), "CPU that tasks can reserve; 0: all of the host")
    memory_bytes: int = _setting(0, check.between(0, 1 << 50), "memory that tasks can reserve; 0: all of the host")
    cpu_percent: int = _setting(
        100,
        check.between(1, 1000),
        "share of that CPU, from 1 to 1000. Above 100 allows overcommitment; below 100 keeps a reserve for other "
        "programs",
    )
    memory_percent: int = _setting(100, check.between(1, 1000), "the same for memory")
    allowed_devices: tuple[str, ...] = _setting(
        (),
        check.absolute_paths,
        "devices that tasks may use, such as `/dev/fuse`, or folders of devices, in addition to "
        "[permissions](permissions.md)",
    )
    cdi_folders: tuple[str, ...] = _setting(
        ("/etc/cdi", "/var/run/cdi"),
        check.absolute_paths,
        "[CDI specifications](devices.md); later folders override earlier ones",
    )
    shared_devices: tuple[str, ...] = _setting(
        (),
        check.device_names,
        "CDI devices (`vendor.com/class=name`) or kinds (`vendor.com/class`) that several tasks may use at once, if "
        "their specification does not decide",
    )


@dataclass(frozen=True)
class ZoneTimingConfig:
    name: str = field(metadata=check.any_value)
    host_down_ms: int = field(metadata=check.between(500, 86_400_000))


@dataclass(frozen=True)
class TimingConfig:
    heartbeat_ms: int = _setting(
        1000,
        check.between(100, 60_000),
        "maximum interval between reports of a host to the leader; from 300 hosts on, the leader may set a longer one",
    )
    host_down_ms: int = _setting(
        3000, check.between(500, 600_000), "silence after which a host is down and its tasks are replaced"
    )
    host_restart_ms: int = _setting(
        10_000,
        check.between(500, 3_600_000),
        "the same if the host still answers but its daemon does not. Meanwhile it is `silent`, keeps its tasks and "
        "gets no new ones",
    )
    zones: tuple[ZoneTimingConfig, ...] = _setting(
        (), check.any_value, "a longer `host_down_ms` [for the hosts of a zone](sites.md#a-site-that-is-cut-off)"
    )
    host_return_s: int = _setting(
        60,
        check.between(0, 3600),
        "after a power failure of all hosts: how long tasks wait for their hosts to return before they start elsewhere",
    )
    host_data_wait_s: int = _setting(
        120,
        check.between(0, 86_400),
        "how long a service's only task waits for a host that is down, if it has data there outside named volumes",
    )
    host_hold_s: int = _setting(
        300,
        check.between(0, 3600),
        "how long a leader that is behind, or that hears under two thirds of 50 or more hosts, replaces no tasks for "
        "silence; 0 turns every such wait off",
    )
    withdraw_wait_ms_max: int = _setting(
        12_000,
        check.between(0, 60_000),
        "how long a stopping task waits for all hosts to remove it from load balancing; longer than a host of a "
        "small cluster may be silent",
    )
    raft_heartbeat_ms: int = _setting(
        100, check.between(10, 10_000), "interval of the leader's heartbeat to voters; up to 2.5 times that while idle"
    )
    raft_election_ms_min: int = _setting(
        1000, check.between(50, 60_000), "shortest silence of a connected leader before an election"
    )
    raft_election_ms_max: int = _setting(
        2000, check.between(100, 120_000), "longest silence of the leader before an election"
    )
    voter_replace_ms: int = _setting(
        300_000, check.between(5_000, 7 * 86_400_000), "downtime after which a voter loses its vote to another host"
    )


@dataclass(frozen=True)
class BackupConfig:
    folder: str = _setting("", check.absolute_path_or_empty, "folder for scheduled backups on a voter; empty: none")
    every_ms: int = _setting(86_400_000, check.between(10_000, 31 * 86_400_000), "interval between backups")
    keep: int = _setting(7, check.between(1, 10_000), "number of backups to keep")
    passphrase_file: str = _setting(
        "", check.absolute_path_or_empty, "file whose first line is the passphrase; readable only by root"
    )
    encrypt: bool = _setting(False, check.any_value, "encrypt the whole file with the passphrase")


@dataclass(frozen=True)
class GarbageConfig:
    high_percent: int = _setting(85, check.between(1, 100), "disk usage at which clean-up starts; 100: hardly ever")
    low_percent: int = _setting(75, check.between(0, 99), "disk usage at which it stops")
    log_keep_days: int = _setting(
        30,
        check.between(0, 36_500),
        "how long logs of finished tasks are kept; 0: as long as the cluster remembers the task",
    )
    image_keep_days: int = _setting(
        30,
        check.between(0, 36_500),
        "how long unused pulled images stay in the cluster; 0: forever. Use the same value on all voters",
    )


@dataclass(frozen=True)
class Config:
    """Holds all settings. The defaults suit a dedicated host."""

    host: HostConfig = HostConfig()
    api: ApiConfig = ApiConfig()
    raft: RaftConfig = RaftConfig()
    join: JoinConfig = JoinConfig()
    metrics: MetricsConfig = MetricsConfig()
    containerd: ContainerdConfig = ContainerdConfig()
    network: NetworkConfig = NetworkConfig()
    proxy: ProxyConfig = ProxyConfig()
    storage: StorageConfig = StorageConfig()
    images: ImagesConfig = ImagesConfig()
    logs: LogsConfig = LogsConfig()
    resources: ResourcesConfig = ResourcesConfig()
    timing: TimingConfig = TimingConfig()
    backup: BackupConfig = BackupConfig()
    garbage: GarbageConfig = GarbageConfig()

    @property
    def socket_path(self) -> Path:
        """Returns the path of the local API's Unix socket."""
        return self.host.run_folder / "fairwayd.sock"

    @property
    def identity_folder(self) -> Path:
        """Returns the folder of this host's keys and certificates (daemon/node/identity/identity.py)."""
        return self.host.state_folder / "identity"
