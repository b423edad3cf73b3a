"""Derives the settings of the daemon's components from its configuration."""

from __future__ import annotations

import dataclasses
import os
from pathlib import Path

from daemon.node.config.sections import Config
from daemon.node.identity.identity import Identity
from net import ipv6_support
from net.proxy.memory import limit_bytes
from net.proxy.model import ProxySettings
from raft.settings import RaftSettings
from runtime.model import RuntimeSettings

STEP_DOWN_MARGIN_MS = RaftSettings.leader_silence_ms_max - RaftSettings.election_ms_min


def raft_settings(config: Config, identity: Identity, bootstrap: bool, address: str) -> RaftSettings:
    """Returns the Raft settings. `bootstrap` starts a new cluster; `address` is this host's current address."""
    return RaftSettings(
        state_folder=config.host.state_folder / "raft",
        node_id=identity.node_id,
        listen_address=config.raft.listen_address,
        port=config.raft.port,
        bootstrap=bootstrap,
        advertise_address=address,
        heartbeat_ms=config.timing.raft_heartbeat_ms,
        election_ms_min=config.timing.raft_election_ms_min,
        election_ms_max=config.timing.raft_election_ms_max,
        leader_silence_ms_max=config.timing.raft_election_ms_min + STEP_DOWN_MARGIN_MS,
    )


def runtime_settings(config: Config) -> RuntimeSettings:
    """Returns the settings of the container runtime."""
    return RuntimeSettings(
        socket=config.containerd.socket,
        runc_root=config.containerd.runc_root,
        log_folder=config.logs.folder,
        run_folder=config.host.run_folder / "containers",
        namespace=config.containerd.namespace,
        cgroup_parent=config.containerd.cgroup_parent,
        snapshotter=config.containerd.snapshotter,
        runtimes=config.containerd.runtimes,
        user_ids_first=config.containerd.user_ids_first,
        parallel_starts_max=config.containerd.parallel_starts_max,
        log_size_bytes_max=config.logs.size_bytes_max,
        log_files_max=config.logs.files_max,
        allowed_devices=tuple(map(Path, config.resources.allowed_devices)),
        cdi_folders=tuple(map(Path, config.resources.cdi_folders)),
    )


def proxy_settings(config: Config) -> ProxySettings:
    """Returns the proxy's settings. Its folder is outside the daemon's run folder, which only root may enter."""
    proxy = config.proxy
    all_addresses = ("0.0.0.0", "::") if ipv6_support.kernel_has_ipv6() else ("0.0.0.0",)  # noqa: S104 - as configured
    host_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    names = {field.name for field in dataclasses.fields(ProxySettings)}
    values = {name: value for name, value in dataclasses.asdict(proxy).items() if name in names}
    values["memory_bytes_max"] = limit_bytes(proxy.memory_bytes_max, host_bytes)
    return ProxySettings(
        folder=Path(f"{config.host.run_folder}-proxy"),
        log_folder=config.logs.folder.parent / "proxy",
        addresses=all_addresses if proxy.listen_address == "::" else (proxy.listen_address,),
        **values,
    )


def metrics_port(config: Config) -> int:
    """Returns the metrics port, or 0 for none.

    An older configuration file may use the same number for another port. Metrics are then turned off.
    """
    port = config.metrics.port
    return 0 if port in (config.api.port, config.raft.port, config.join.port) else port
