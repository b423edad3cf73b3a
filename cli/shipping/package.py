"""Verifies a Fairway package and uploads it for a maintenance run, in the same way as project files."""

from __future__ import annotations

import argparse
import contextlib
import re
from collections.abc import Mapping
from pathlib import Path

from cli.connection import Cluster
from cli.failure import EXIT_USAGE, CommandFailed
from cli.feature_level import require_level
from cli.printing import words
from cli.shipping.packing import CannotPack, pack_file
from cli.shipping.sending import send_if_missing
from proto import control_pb2, objects_pb2
from proto.formats.packages import DEB_MAGIC, OLDER_HOST_PACKAGE_BYTES_MAX, PACKAGE_BYTES_MAX, WHEEL_MAGIC
from proto.maintenance_pb2 import StartMaintenanceRequest
from proto.rules.levels import COMPOSE_LEVEL
from spec.formatting import names_text
from spec.maintenance.runs import may_reboot

OPERATION = "upgrade Fairway"
BESIDE_BYTES_MAX = 4096  # for a .sha256 or .sig file

Hosts = Mapping[str, objects_pb2.NodeDescription]  # by name


def add_package(cluster: Cluster, request: StartMaintenanceRequest, options: argparse.Namespace) -> None:
    """Turns the request into an upgrade and uploads the package, if `options` name one. Raises CommandFailed."""
    if options.package is None:
        if options.sha256 is not None:
            raise CommandFailed("start maintenance", "--sha256 belongs to --upgrade-fairway", EXIT_USAGE)
        return
    path = Path(options.package)
    package = request.spec.package
    request.spec.no_drain |= not may_reboot(request.spec)
    try:
        if path.exists() and not path.is_file():
            raise CommandFailed(OPERATION, f"{path} is not a regular file", EXIT_USAGE)
        if not (start := _start_of(path)).startswith((DEB_MAGIC, WHEEL_MAGIC)):
            why = f"{path} is no Debian package and no wheel; without a file, hosts get the version of this client"
            raise CommandFailed(OPERATION, why, EXIT_USAGE)
        package.name, package.sha256 = path.name, _expected_digest(path, options.sha256)
        with contextlib.suppress(FileNotFoundError):
            package.signature = _start_of(Path(f"{path}.sig"))
        if (size_bytes := path.stat().st_size) > PACKAGE_BYTES_MAX:
            why = f"{path} has {words.size(size_bytes)}; the maximum for a package is {words.size(PACKAGE_BYTES_MAX)}"
            raise CommandFailed(OPERATION, why)
        packed = pack_file(path)
    except OSError as error:
        raise CommandFailed(OPERATION, f"{error.filename or path}: {error.strerror}", EXIT_USAGE) from error
    except CannotPack as error:
        raise CommandFailed(OPERATION, str(error)) from error
    with contextlib.closing(packed):
        if (found := packed.tree.entries[-1].content.hex()) != package.sha256:
            raise CommandFailed(OPERATION, f"{path} is damaged: its SHA-256 is {found}, not {package.sha256!r}")
        package.files_digest = packed.digest
        require_level(cluster, OPERATION, COMPOSE_LEVEL, "upgrades by one command")
        trial = StartMaintenanceRequest(spec=request.spec, script=request.script, dry_run=True)
        # Do a dry run first, so that nothing is uploaded for a request that the cluster rejects.
        chosen = {host.name for host in cluster.ask(OPERATION, repeatable=True).StartMaintenance(trial).hosts}
        nodes = cluster.read(OPERATION).GetCluster(control_pb2.GetClusterRequest()).nodes
        hosts = {node.meta.name: node.description for node in nodes if node.meta.name in chosen}
        _check_size(hosts, path, packed.size_bytes)
        if start.startswith(WHEEL_MAGIC):
            _check_wheel(hosts, getattr(options, "own_version", ""))
        if not options.dry_run:
            cluster.tenant = ""  # the package is the cluster's, whatever FAIRWAY_TENANT says
            send_if_missing(cluster, OPERATION, packed)


def _hosts_without(hosts: Hosts, feature: objects_pb2.BuildFeature.ValueType) -> list[str]:
    return sorted(name for name, description in hosts.items() if feature not in description.build_features)


def _check_size(hosts: Hosts, path: Path, size_bytes: int) -> None:
    """Refuses a package that an older host would reject only after the run has begun."""
    old = _hosts_without(hosts, objects_pb2.BUILD_FEATURE_LARGE_PACKAGES)
    if old and size_bytes > OLDER_HOST_PACKAGE_BYTES_MAX:
        raise CommandFailed(
            OPERATION,
            f"{path} has {words.size(size_bytes)}, and the version on {names_text(old, 'hosts')} takes at most "
            f"{words.size(OLDER_HOST_PACKAGE_BYTES_MAX)}; use a package of Fairway 0.13.2 or later, which is smaller",
        )


def _check_wheel(hosts: Hosts, own_version: str) -> None:
    """Refuses a wheel for hosts that cannot take one, and the client's own version for hosts that have a later one."""
    if old := _hosts_without(hosts, objects_pb2.BUILD_FEATURE_WHEELS):
        raise CommandFailed(
            OPERATION,
            f"the version on {names_text(old, 'hosts')} can only be upgraded with a Debian package; "
            "build one with `./run package`, and give it to this command",
        )
    for name, host in hosts.items():
        if own_version and _numbers(host.fairway_version) > _numbers(own_version):
            raise CommandFailed(
                OPERATION,
                f"{name} has Fairway {host.fairway_version}, and this client has only {own_version}; "
                "upgrade the client first. To downgrade the hosts, name a package",
            )


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)[:3]))


def _expected_digest(path: Path, given: str | None) -> str:
    if given is None:
        try:
            given = _start_of(Path(f"{path}.sha256")).decode(errors="replace")
        except FileNotFoundError:
            why = f"there is no {path}.sha256: copy it with the package, or give --sha256"
            raise CommandFailed(OPERATION, why, EXIT_USAGE) from None
    return given.strip().partition(" ")[0].lower().removeprefix("sha256:")


def _start_of(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(BESIDE_BYTES_MAX)
