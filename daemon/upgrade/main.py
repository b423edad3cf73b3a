"""Implements `fairway-upgrade-host`, which upgrades only this host and outlives the daemon that it restarts."""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import sys
from pathlib import Path
from types import FrameType

from daemon.node.process.systemd import booted
from daemon.operations.upgrade import package, service
from daemon.operations.upgrade.trial import ENDING_SIGNALS, RollbackFailed, print_line, switch
from daemon.operations.upgrade.versions import NotUpgraded, Versions

EXIT_NOT_UPGRADED = 1
EXIT_NOT_BACK = 3


def main() -> int:
    parser = _parser()
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("this needs root")
    os.umask(0o022)
    for number in ENDING_SIGNALS:
        signal.signal(number, _interrupted)
    versions = Versions()
    with contextlib.ExitStack() as files:
        try:
            with versions.locked():
                name, source = _upgrade(versions, arguments, files)
        except (NotUpgraded, OSError) as error:
            print_line(f"not upgraded: {error}")
            return EXIT_NOT_BACK if isinstance(error, RollbackFailed) else EXIT_NOT_UPGRADED
        if arguments.sha256 and not arguments.no_restart and booted() and package.known_to_dpkg():
            try:
                package.register(source)
            except (NotUpgraded, OSError) as error:
                print_line(
                    f"warning: {error}. The new build runs; install the package with apt to update unit and manual"
                )
    print_line(f"this host has Fairway {name}")
    return 0


def _upgrade(versions: Versions, arguments: argparse.Namespace, files: contextlib.ExitStack) -> tuple[str, Path]:
    """Upgrades the host. Returns the name of the build that is now current, and its source, which `files` keeps."""
    running, before = service.last_started(), versions.current()
    if running is None and not arguments.no_restart:
        raise NotUpgraded("fairwayd was not started by its systemd unit, so nothing would start it again")
    kept = [before, running.build if running is not None else None]
    source: Path = arguments.package.absolute()
    if arguments.unpacked:
        build = package.copy(source, versions)
    else:
        print_line("checking and unpacking the package")
        sha256 = arguments.sha256.removeprefix("sha256:").lower()
        source = files.enter_context(package.debian_package(source, sha256, versions))
        build = package.unpack(source, versions)
    if running is None or arguments.no_restart or running.build == build.folder == before:
        versions.try_out(build.folder)
        versions.accept()
    else:
        try:
            switch(versions, build, running)
        except NotUpgraded:
            versions.keep_only(kept)
            raise
    if build.folder != before:
        versions.keep_only(kept)
    return build.folder.name, source


def _interrupted(number: int, _frame: FrameType | None) -> None:
    raise NotUpgraded(f"the upgrade was interrupted by {signal.Signals(number).name}")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="fairway-upgrade-host",
        description="Upgrade Fairway on this host, and go back unless the new fairwayd becomes healthy.",
        epilog="Exit status 0: upgraded. 1: not upgraded. 3: not upgraded, and the old build is not healthy either.",
    )
    parser.add_argument("package", type=Path, metavar="PACKAGE", help="a .deb or a wheel of Fairway")
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("--sha256", metavar="DIGEST", help="the digest that the package must have")
    source.add_argument("--unpacked", action="store_true", help="PACKAGE is the folder that dpkg has unpacked")
    parser.add_argument("--no-restart", action="store_true", help="only switch the link, without trying the build")
    return parser


if __name__ == "__main__":
    sys.exit(main())
