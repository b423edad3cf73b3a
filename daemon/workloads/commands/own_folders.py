"""Warns of what a mount permission exposes in or above the folders of Fairway and containerd. Pure."""

from __future__ import annotations

from pathlib import Path

from daemon.node.config.sections import DEFAULT_PATH, Config
from daemon.node.host import saved_view
from daemon.state.permissions import MOUNT, is_below
from proto.objects_pb2 import Permission

_CONTAINERD_ROOT = Path("/var/lib/containerd")


def mount_warnings(permission: Permission, config: Config) -> list[str]:
    """Returns the warnings for a permission.

    It checks the folders in the leader's `config`, and the default folders, which other hosts may use.
    """
    if permission.kind != MOUNT or not permission.value.startswith("/"):
        return []
    path = permission.value
    paths = [path, path.removeprefix("/var") if is_below(path, "/var/run") else path]  # /var/run is a link to /run
    exposed_folders = {
        str(folder): content
        for folder, content in (*_folders(config), *_folders(Config()))
        if any(is_below(str(folder), path) or is_below(path, str(folder)) for path in paths)
    }
    if not exposed_folders:
        return []
    summary = "; ".join(f"{content} ({folder})" for folder, content in exposed_folders.items())
    return [f"tasks that mount {path} can reach {summary}. Allow a narrower path unless you trust them like root"]


def _folders(config: Config) -> list[tuple[Path, str]]:
    state = config.host.state_folder
    run = config.host.run_folder
    return [
        (config.identity_folder, "the cluster key and the host's certificates"),
        (state / "raft", "the cluster's store"),
        *((state / name, "the environments of tasks") for name in saved_view.FILES),
        (config.storage.volumes_folder, "the data of volumes"),
        (run.with_name(f"{run.name}-volumes"), "mounted volumes"),
        (run, "secrets and the socket of fairwayd"),
        (run.with_name(f"{run.name}-proxy"), "the TLS keys of routes"),
        (config.containerd.socket.parent, "the socket of containerd"),
        (config.containerd.runc_root, "the state of containers"),
        (_CONTAINERD_ROOT, "the images and containers of containerd"),
        (DEFAULT_PATH.parent, "the settings of fairwayd"),
    ]
