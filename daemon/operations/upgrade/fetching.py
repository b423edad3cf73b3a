"""Fetches an upgrade's package from other hosts into a file. The leader repeats its request until that is done."""

from __future__ import annotations

import contextlib
import logging
import shlex
import shutil
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import IO

import trio

from daemon.agent.images.agent import ImageAgent
from daemon.node.errors import Kind, Refused
from daemon.node.host.own_build import FETCHED_PACKAGE
from daemon.node.host.system import System
from proto.formats.packages import PACKAGE_BYTES_MAX
from proto.packages_pb2 import FairwayPackage
from runtime.images.store import ImageStore
from spec.maintenance.upgrades import is_outdated

logger = logging.getLogger(__name__)

FETCH_S_MAX = 1800.0
RETRY_S = 2.0


class PackageFetcher:
    """Fetches upgrade packages while `run` is running. It keeps one file at most."""

    def __init__(self, agent: ImageAgent, images: ImageStore, state_folder: Path, system: System) -> None:
        self._agent = agent
        self._images = images
        self._file = state_folder / FETCHED_PACKAGE
        self._system = system
        self._fetched: FairwayPackage | None = None
        self._problem = ""
        self._send_request, self._requests = trio.open_memory_channel[FairwayPackage](0)

    def command(self, package: FairwayPackage) -> str:
        """Returns the shell command that upgrades this host and removes the file.

        Raises Refused until the package has been fetched.
        """
        # A leader before 0.19.0 does not check for downgrades. A package without a version comes from an older client,
        # and may be an intended downgrade, so it is not checked.
        version = self._system.fairway_version()
        if package.version and is_outdated(package, version):
            return shlex.join(["echo", f"this host keeps Fairway {version}, which is newer than {package.version}"])
        if package != self._fetched or not self._file.exists():
            with contextlib.suppress(trio.WouldBlock):
                self._send_request.send_nowait(package)
            raise Refused(self._problem or f"it is fetching {package.name}", Kind.NOT_POSSIBLE)
        program = str(Path(sys.executable).with_name("fairway-upgrade-host"))
        file = str(self._file)
        upgrade = shlex.join([program, file, f"--sha256={package.sha256}"])
        # When the maintenance deadline brings SIGTERM, the trap makes the shell wait until the upgrade has rolled back.
        return f"trap : TERM; {upgrade}; status=$?; rm -f {shlex.quote(file)}; exit $status"

    async def run(self) -> None:
        """Fetches the requested packages until cancelled."""
        async for package in self._requests:
            self._fetched = None
            try:
                with trio.fail_after(FETCH_S_MAX):
                    await self._fetch(package)
                self._fetched = package
                self._problem = ""
            except Exception as error:
                self._problem = f"it cannot fetch {package.name}: {str(error) or type(error).__name__}"
                logger.warning("upgrade of this host: %s", self._problem)
                await trio.sleep(RETRY_S)

    async def _fetch(self, package: FairwayPackage) -> None:
        await self._agent.ensure_fetched(package.files_digest, package.name, logger.info)
        digest = (await self._images.blobs(package.files_digest))[-1]
        with tempfile.TemporaryFile(dir=self._file.parent) as layer:
            async with contextlib.aclosing(self._images.read_blob(digest)) as chunks:
                async for data in chunks:
                    await trio.to_thread.run_sync(layer.write, data)
            await trio.to_thread.run_sync(self._extract_package, layer)

    def _extract_package(self, layer: IO[bytes]) -> None:
        layer.seek(0)
        with tarfile.open(fileobj=layer, mode="r:") as archive:
            entry = next((member for member in archive if member.isfile()), None)
            if entry is None or (content := archive.extractfile(entry)) is None:
                raise ValueError("what was uploaded is no package")
            if entry.size > PACKAGE_BYTES_MAX:
                raise ValueError(f"it is larger than {PACKAGE_BYTES_MAX >> 20} MiB")
            self._file.unlink(missing_ok=True)
            with self._file.open("wb") as file:
                shutil.copyfileobj(content, file)
