"""Implements `fairway-upgrade-host`, which upgrades only this host and outlives the daemon that it restarts.

A build is the folder with one version of Fairway and its dependencies.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import sys
from pathlib import Path
from types import FrameType

from daemon.node.host.own_build import dpkg_has_another_build, own_build
from daemon.node.process.systemd import booted_with_systemd
from daemon.operations.upgrade import package, service
from daemon.operations.upgrade.trial import ENDING_SIGNALS, RollbackFailed, print_line, switch
from daemon.operations.upgrade.versions import NotUpgraded, Versions, version_of
from proto.formats.builds import identify, is_newer

EXIT_NOT_UPGRADED = 1
EXIT_NOT_BACK = 3  # the upgrade failed, and so did the rollback


def main() -> int:
    parser = _parser()
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("this needs root")
    os.umask(0o022)
    for number in ENDING_SIGNALS:
        signal.signal(number, _interrupted)
    try:
        print_line(upgrade(Versions(), arguments))
    except (NotUpgraded, OSError) as error:
        print_line(f"not upgraded: {error}")
        return EXIT_NOT_BACK if isinstance(error, RollbackFailed) else EXIT_NOT_UPGRADED
    return 0


def upgrade(versions: Versions, arguments: argparse.Namespace) -> str:
    """Upgrades the host, and returns the result for the operator. Raises NotUpgraded, OSError."""
    source: Path = arguments.package.absolute()
    if arguments.unpacked:
        with versions.locked():
            return _take_from_dpkg(versions, source, arguments)
    with contextlib.ExitStack() as files:
        with versions.locked():
            versions.remove_leftovers()
            daemon_process = _daemon_process(arguments)
            if (installed_build := _installed_from(source, versions, daemon_process)) is not None:
                package.check_digest(source, arguments.sha256)
                versions.remove_built_package()
                return f"this host already has Fairway {installed_build.name}"
            print_line("checking and unpacking the package")
            source = files.enter_context(package.debian_package(source, arguments.sha256, versions))
            build = package.unpack(source, versions)
            _make_current(versions, build, daemon_process, arguments)
        try:
            if not arguments.no_restart and _uses_dpkg():
                package.register(source)
            versions.remove_built_package()
        except (NotUpgraded, OSError) as error:
            print_line(f"warning: {error}. The new build runs; repeat the upgrade to update its unit and manual")
    return f"this host has Fairway {build.folder.name}"


def _take_from_dpkg(versions: Versions, unpacked: Path, arguments: argparse.Namespace) -> str:
    """Runs the build that dpkg has unpacked, unless that is a downgrade which apt took for an upgrade.

    An upgrade switches the build before it updates dpkg's record, so dpkg may list an older version than the host runs.
    """
    version = version_of(package.read_build(unpacked, versions).folder)
    current_build = versions.current()
    if current_build and is_newer(version_of(current_build), version) and not is_newer(arguments.dpkg_version, version):
        return f"this host keeps Fairway {current_build.name}, which is newer; `fairway upgrade` updates its package"
    daemon_process = _daemon_process(arguments)
    build = package.copy(unpacked, versions)
    _make_current(versions, build, daemon_process, arguments)
    versions.remove_built_package()
    return f"this host has Fairway {build.folder.name}"


def _daemon_process(arguments: argparse.Namespace) -> service.Process | None:
    daemon_process = service.last_started()
    if daemon_process is None and not arguments.no_restart:
        raise NotUpgraded("fairwayd was not started by its systemd unit, so nothing would start it again")
    return daemon_process


def _uses_dpkg() -> bool:
    return booted_with_systemd() and package.known_to_dpkg()


def _installed_from(source: Path, versions: Versions, daemon_process: service.Process | None) -> Path | None:
    """Returns the current build if it is the package's build, is running, and is completely installed."""
    running_prefix = Path(sys.prefix).resolve()
    if daemon_process is None or not daemon_process.build == versions.current() == running_prefix:
        return None
    if not own_build().digest or identify(source) != own_build():
        return None
    return None if _uses_dpkg() and (dpkg_has_another_build() or package.dpkg_was_interrupted()) else running_prefix


def _make_current(
    versions: Versions, build: package.Build, daemon_process: service.Process | None, arguments: argparse.Namespace
) -> None:
    previous_build = versions.current()
    builds_to_keep = [previous_build, daemon_process.build if daemon_process is not None else None]
    if daemon_process is None or arguments.no_restart or daemon_process.build == build.folder == previous_build:
        versions.try_out(build.folder)
        versions.accept()
    else:
        try:
            switch(versions, build, daemon_process)
        except NotUpgraded:
            versions.keep_only(builds_to_keep)
            raise
    if build.folder != previous_build:
        versions.keep_only(builds_to_keep)


def _interrupted(number: int, _frame: FrameType | None) -> None:
    raise NotUpgraded(f"the upgrade was interrupted by {signal.Signals(number).name}")


def _digest(text: str) -> str:
    return text.removeprefix("sha256:").lower()


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="fairway-upgrade-host",
        description="Upgrade Fairway on this host, and go back unless the new fairwayd becomes healthy.",
        epilog="Exit status 0: upgraded. 1: not upgraded. 3: not upgraded, and the old build is not healthy either.",
    )
    parser.add_argument("package", type=Path, metavar="PACKAGE", help="a .deb or a wheel of Fairway")
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("--sha256", metavar="DIGEST", type=_digest, help="the digest that the package must have")
    source.add_argument("--unpacked", action="store_true", help="PACKAGE is the folder that dpkg has unpacked")
    parser.add_argument("--dpkg-version", default="", metavar="VERSION", help="the version that dpkg had before")
    parser.add_argument("--no-restart", action="store_true", help="only switch the link, without trying the build")
    return parser


if __name__ == "__main__":
    sys.exit(main())
