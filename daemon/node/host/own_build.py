"""Reports which build of Fairway this process runs, and whether its installation is complete.

A build's "digest" is a hash of its installed files, which distinguishes two builds with the same version.
"""

from __future__ import annotations

import functools
import importlib.metadata
import json
import sys
from pathlib import Path

from proto.formats.builds import BuildId, digest_of_record
from proto.formats.packages import BUILD_IN_PACKAGE

FETCHED_PACKAGE = "upgrade.deb"  # this file is in the state folder while a rolling upgrade is upgrading this host


@functools.cache
def own_build() -> BuildId:
    """Returns the build of the installed distribution. A source tree has no digest."""
    try:
        distribution = importlib.metadata.distribution("fairway")
    except importlib.metadata.PackageNotFoundError:
        return BuildId()
    return BuildId(distribution.version, digest_of_record(distribution.read_text("RECORD") or ""))


def dpkg_has_another_build(root: Path = Path("/")) -> bool:
    """Returns whether the installed Debian package contains a different build from the one that this process runs."""
    try:
        return bool(json.loads((root / BUILD_IN_PACKAGE / "build.json").read_text())["name"] != Path(sys.prefix).name)
    except (OSError, ValueError, LookupError):
        return False


def installed_digest(state_folder: Path, root: Path) -> str:
    """Returns the digest of the host's build, or "" if an upgrade was left unfinished, so that it is repeated."""
    is_upgrade_unfinished = dpkg_has_another_build(root) and not (state_folder / FETCHED_PACKAGE).exists()
    return "" if is_upgrade_unfinished else own_build().digest
