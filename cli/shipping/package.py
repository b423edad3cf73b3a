"""Verifies a Fairway package, and packs it as an image for an upload to the cluster."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from pathlib import Path

from cli.printing import humanize
from cli.shipping.packing import PackedFiles, pack_file
from cli.shipping.scanning import CannotPack
from connection.failure import EXIT_USAGE, CommandFailed
from proto import objects_pb2
from proto.formats.builds import identify
from proto.formats.packages import DEB_MAGIC, OLDER_HOST_PACKAGE_BYTES_MAX, PACKAGE_BYTES_MAX, WHEEL_MAGIC
from proto.packages_pb2 import FairwayPackage
from spec.formatting import names_text

OPERATION = "upgrade Fairway"
SIDECAR_BYTES_MAX = 4096  # the most that is read of a .sha256 or .sig file


def pack_package(path: Path, sha256: str | None, package: FairwayPackage) -> PackedFiles:
    """Checks the file, describes it in `package`, and returns it for an upload. Raises CommandFailed."""
    try:
        if path.exists() and not path.is_file():
            raise CommandFailed(OPERATION, f"{path} is not a regular file", EXIT_USAGE)
        if not _read_head(path).startswith((DEB_MAGIC, WHEEL_MAGIC)):
            message = f"{path} is no Debian package and no wheel; without a file, hosts get the version of this client"
            raise CommandFailed(OPERATION, message, EXIT_USAGE)
        package.name = path.name
        package.sha256 = _expected_digest(path, sha256)
        with contextlib.suppress(FileNotFoundError):
            package.signature = _read_head(Path(f"{path}.sig"))
        if (size_bytes := path.stat().st_size) > PACKAGE_BYTES_MAX:
            message = (
                f"{path} has {humanize.size(size_bytes)}; "
                f"the maximum for a package is {humanize.size(PACKAGE_BYTES_MAX)}"
            )
            raise CommandFailed(OPERATION, message)
        build = identify(path)
        packed_files = pack_file(path)
    except OSError as error:
        raise CommandFailed(OPERATION, f"{error.filename or path}: {error.strerror}", EXIT_USAGE) from error
    except CannotPack as error:
        raise CommandFailed(OPERATION, str(error)) from error
    if (actual_digest := packed_files.tree.entries[-1].content.hex()) != package.sha256:
        packed_files.close()
        raise CommandFailed(OPERATION, f"{path} is damaged: its SHA-256 is {actual_digest}, not {package.sha256!r}")
    package.files_digest = packed_files.digest
    package.version = build.version
    package.build = build.digest
    return packed_files


def check_hosts(nodes: Sequence[objects_pb2.Node], path: Path, size_bytes: int) -> None:
    """Refuses a package that an older host would reject only after the upgrade has begun."""
    old_hosts = _hosts_without(nodes, objects_pb2.BUILD_FEATURE_LARGE_PACKAGES)
    if old_hosts and size_bytes > OLDER_HOST_PACKAGE_BYTES_MAX:
        raise CommandFailed(
            OPERATION,
            f"{path} has {humanize.size(size_bytes)}, and the version on {names_text(old_hosts, 'hosts')} takes at "
            f"most {humanize.size(OLDER_HOST_PACKAGE_BYTES_MAX)}; "
            "use a package of Fairway 0.13.2 or later, which is smaller",
        )
    old_hosts = _hosts_without(nodes, objects_pb2.BUILD_FEATURE_WHEELS)
    if old_hosts and _read_head(path).startswith(WHEEL_MAGIC):
        raise CommandFailed(
            OPERATION,
            f"the version on {names_text(old_hosts, 'hosts')} can only be upgraded with a Debian package; "
            "build one with `./run package`, and give it to this command",
        )


def _hosts_without(nodes: Sequence[objects_pb2.Node], feature: objects_pb2.BuildFeature.ValueType) -> list[str]:
    return sorted(node.meta.name for node in nodes if feature not in node.description.build_features)


def _expected_digest(path: Path, digest_text: str | None) -> str:
    if digest_text is None:
        try:
            digest_text = _read_head(Path(f"{path}.sha256")).decode(errors="replace")
        except FileNotFoundError:
            message = f"there is no {path}.sha256: copy it with the package, or give --sha256"
            raise CommandFailed(OPERATION, message, EXIT_USAGE) from None
    return digest_text.strip().partition(" ")[0].lower().removeprefix("sha256:")


def _read_head(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(SIDECAR_BYTES_MAX)
