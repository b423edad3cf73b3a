"""The packages and kernels of a simulated host. tests/daemon/operations/maintenance/test_installer.py has real ones."""

from __future__ import annotations

from typing import TYPE_CHECKING

from daemon.node.host.updates import RebootNeeds
from daemon.operations.maintenance.installer import SOURCE_IS_DOWN, Failure

if TYPE_CHECKING:
    from tests.simulated.world.host import Host

KERNEL_PREFIX = "linux-image-"


class Packages:
    """Knows a package by its name: `linux-image-RELEASE` is a kernel, and `lib...` a library that programs use."""

    def __init__(self, host: Host) -> None:
        self.offered: set[str] = set()  # security updates that are not installed
        self.held: set[str] = set()
        self.kept_back: set[str] = set()  # by apt, without an error
        self.failing: set[str] = set()
        self.is_source_down = False  # one without a security archive
        self.boots_newest_kernel = True
        self.running_kernel = "6.1.0-1-amd64"
        self.newest_kernel = self.running_kernel
        self._old_libraries: set[str] = set()
        host.on_power_cut.append(self._boot)

    def install(self) -> int:
        """Does what the installer does, and returns its exit status."""
        for name in sorted(self.offered - self.held - self.kept_back - self.failing):
            self.offered.remove(name)
            if name.startswith(KERNEL_PREFIX):
                self.newest_kernel = name.removeprefix(KERNEL_PREFIX)
            elif name.startswith("lib"):
                self._old_libraries.add(f"{name}.so")
        if self.offered & self.failing:
            return Failure.INSTALLATION
        return SOURCE_IS_DOWN if self.is_source_down else 0

    def reboot_needs(self) -> RebootNeeds:
        newer = self.newest_kernel if self.newest_kernel != self.running_kernel else ""
        return RebootNeeds(self.running_kernel, newer, tuple(sorted(self._old_libraries)))

    def _boot(self) -> None:
        self._old_libraries.clear()
        if self.boots_newest_kernel:
            self.running_kernel = self.newest_kernel
