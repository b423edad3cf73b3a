"""Checks a package of Fairway and uploads it for a maintenance run, as a file of a project is."""

from __future__ import annotations

import argparse
import contextlib
from pathlib import Path

from cli.connection import Cluster
from cli.failure import EXIT_USAGE, CommandFailed
from cli.feature_level import require_level
from cli.shipping.packing import CannotPack, pack
from cli.shipping.sending import send_if_missing
from proto.maintenance_pb2 import StartMaintenanceRequest
from proto.rules.levels import COMPOSE_LEVEL
from spec.maintenance.runs import may_reboot

OPERATION = "upgrade Fairway"
BESIDE_BYTES_MAX = 4096  # of a digest's or signature's file
_MAGIC = b"!<arch>\ndebian-binary"  # deb(5)


def add_package(cluster: Cluster, request: StartMaintenanceRequest, options: argparse.Namespace) -> None:
    """Makes the request an upgrade, where the options package and sha256 ask for one. Raises CommandFailed."""
    if options.package is None:
        if options.sha256 is not None:
            raise CommandFailed("start maintenance", "--sha256 belongs to --upgrade-fairway", EXIT_USAGE)
        return
    path, package = Path(options.package), request.spec.package
    request.spec.no_drain |= not may_reboot(request.spec)
    try:
        if not _start_of(path).startswith(_MAGIC):
            raise CommandFailed(OPERATION, f"{path} is no Debian package; `./run package` builds one", EXIT_USAGE)
        package.name, package.sha256 = path.name, _expected_digest(path, options.sha256)
        with contextlib.suppress(FileNotFoundError):
            package.signature = _start_of(Path(f"{path}.sig"))
        packed = pack(path, str(path))
    except OSError as error:
        raise CommandFailed(OPERATION, f"{error.filename or path}: {error.strerror}", EXIT_USAGE) from error
    except CannotPack as error:
        raise CommandFailed(OPERATION, str(error)) from error
    with contextlib.closing(packed):
        if (found := packed.tree.entries[-1].content.hex()) != package.sha256:
            raise CommandFailed(OPERATION, f"{path} is damaged: its SHA-256 is {found}, not {package.sha256!r}")
        package.files_digest = packed.digest
        require_level(cluster, OPERATION, COMPOSE_LEVEL, "upgrades by one command")
        if not options.dry_run:
            trial = StartMaintenanceRequest(spec=request.spec, script=request.script, dry_run=True)
            # What the cluster refuses is not uploaded.
            cluster.ask(OPERATION, repeatable=True).StartMaintenance(trial)
            cluster.tenant = ""  # the package is the cluster's, whatever FAIRWAY_TENANT says
            send_if_missing(cluster, OPERATION, packed)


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
