"""Converts container mounts into an app's volumes and files, with the commands that copy the data.

Host folders become volumes, because a task may run on any host and the folder exists on only one.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from cli.migration.app import App, Copy, JsonObject, escaped, name_of, put_non_empty

DOCKER_SOCKETS = frozenset({"/var/run/docker.sock", "/run/docker.sock"})
# System paths stay bind mounts: a container that mounts one wants it from whichever host it runs on.
_SYSTEM_PATHS = re.compile(
    r"/|/(proc|sys|dev|boot|run|var/run|lib/modules|var/log|var/lib/docker|usr/share/(zoneinfo|ca-certificates)|"
    r"etc/(localtime|timezone|ssl|pki|passwd|group|hostname|machine-id|os-release|resolv\.conf))(/.*)?"
)
_ALLOWED_READ_ONLY = re.compile(r"/etc/(localtime|timezone)|/usr/share/(zoneinfo|ca-certificates)|/etc/(ssl|pki)(/.*)?")
_SECRET_FILE_NAME = re.compile(
    r"\.(key|pem|p12|pfx|jks)$|passw|secret|token|credential|id_(rsa|ed25519|ecdsa)", re.IGNORECASE
)
_FILE_NAME = re.compile(r"[^/]*[^/.]\.(?!d$)[A-Za-z][A-Za-z0-9]{0,9}")
_GENERIC_NAMES = frozenset(
    {"data", "_data", "config", "conf", "db", "files", "storage", "volume", "volumes", "app", "var"}
)


@dataclass(frozen=True)
class DataHost:
    """Identifies the host that has the data, and wraps commands to run there."""

    host: str
    here: bool  # whether this is the host whose Docker is read, where the user runs the commands
    readable: bool = False  # whether this process can inspect its files

    def run(self, command: str) -> str:
        return command if self.here else f"ssh root@{self.host} {shlex.quote(command)}"

    def is_file(self, path: str) -> bool:
        """Returns whether the path is a file, guessing from its name if it cannot be inspected."""
        if self.readable:
            try:
                return Path(path).is_file()
            except OSError:
                pass
        return _FILE_NAME.fullmatch(posixpath.basename(path)) is not None


Archive = Callable[[str], str]  # wraps a tar command so that it runs once the folder is no longer in use


def bind(
    app: App,
    service: str,
    compose_service: JsonObject,
    mount: tuple[str, str, bool],
    data_host: DataHost,
    archive: Archive,
) -> None:
    """Converts a bind mount, given as (source, target, read-only), and adds it to the service."""
    source, target, read_only = mount
    if source.rstrip("/") in DOCKER_SOCKETS:
        app.note(
            f"{service} mounts Docker's socket, which is left out because it shows none of Fairway's tasks. List "
            "services by name in a proxy's own configuration; `fairway ps`, `logs`, `stats` and `exec` inspect tasks."
        )
        return
    if _SYSTEM_PATHS.fullmatch(source):
        compose_service.setdefault("volumes", []).append(_short_form(source, target, read_only))
        if not (read_only and _ALLOWED_READ_ONLY.fullmatch(source)):
            flag = " --read-only" if read_only else ""
            allow(app, f"mount {shlex.quote(source)} --app {app.name}/{service}{flag}")
        return
    if data_host.is_file(source):
        _add_file(app, service, compose_service, mount, data_host)
        return
    key = _volume_for(app, service, source, data_host)
    compose_service.setdefault("volumes", []).append(_short_form(key, target, read_only))
    if key not in app.volumes:
        app.volumes[key] = {}
        command = archive(f"tar -C {shlex.quote(source)} -c .")
        app.copies.append(Copy(key, f"the folder {source} on {data_host.host}", data_host.run(command)))


def allow(app: App, arguments: str) -> None:
    """Adds a migration step that runs `fairway allow`, which permits a service to use a resource of the host."""
    app.prepare("Permissions on the hosts", f"fairway allow {arguments}")


def _add_file(
    app: App, service: str, compose_service: JsonObject, mount: tuple[str, str, bool], data_host: DataHost
) -> None:
    source, target, read_only = mount
    name = posixpath.basename(source)
    key = name_of(name.partition(".")[0] or name)
    if not read_only:
        app.note(f"{service} can no longer write to {target}: if it has to, use a volume for the folder.")
    if _SECRET_FILE_NAME.search(name):
        full_name = f"{app.name}_{key}"
        app.secrets[key] = {"external": True, "name": full_name}
        compose_service.setdefault("secrets", []).append({"source": key, "target": target})
        app.prepare("Secrets", f"{data_host.run(f'cat {shlex.quote(source)}')} | fairway secret create {full_name} -")
        return
    key_by_file = {config.get("file"): config_key for config_key, config in app.configs.items()}
    key = key_by_file.get(f"./{name}") or _unused_config_key(app, key)
    app.configs[key] = {"file": f"./{name}"}
    compose_service.setdefault("configs", []).append({"source": key, "target": target})
    app.prepare("Files that containers read", f"{data_host.run(f'cat {shlex.quote(source)}')} > {shlex.quote(name)}")


def _unused_config_key(app: App, key: str) -> str:
    number = 1
    while (candidate := key if number == 1 else f"{key}-{number}") in app.configs:
        number += 1
    return candidate


def _volume_for(app: App, service: str, source: str, data_host: DataHost) -> str:
    """Returns the volume name for a folder. The same folder on the same host always gets the same name."""
    if existing_name := app.folders.get(f"{data_host.host}:{source}"):
        return existing_name
    folder_name = name_of(posixpath.basename(source.rstrip("/")))
    base_name = f"{service}-{folder_name.strip('_')}" if folder_name in _GENERIC_NAMES else folder_name
    number = 1
    while (key := base_name if number == 1 else f"{base_name}-{number}") in app.volumes:
        number += 1
    app.folders[f"{data_host.host}:{source}"] = key
    return key


def _short_form(source: str, target: str, read_only: bool) -> str:
    return escaped(f"{source}:{target}{':ro' if read_only else ''}")


def add_tmpfs(compose_service: JsonObject, target: str, size_bytes: int, mode: int) -> None:
    """Adds a tmpfs mount, in the long form if it has a size or mode."""
    if not size_bytes and not mode:
        compose_service.setdefault("tmpfs", []).append(target)
        return
    tmpfs: JsonObject = {}
    put_non_empty(tmpfs, size=size_bytes, mode=mode)
    compose_service.setdefault("volumes", []).append({"type": "tmpfs", "target": target, "tmpfs": tmpfs})


def named_volume(source: str, target: str, read_only: bool, no_copy: bool) -> str | JsonObject:
    if not no_copy:
        return _short_form(source, target, read_only)
    mount: JsonObject = {"type": "volume", "source": source, "target": target}
    put_non_empty(mount, read_only=read_only)
    return mount | {"volume": {"nocopy": True}}
