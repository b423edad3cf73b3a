"""What a simulated host gives its daemon in place of `daemon.machine.Machine`.

It is no subclass, so a part that lacks its fake is an error and never reaches the machine that runs the tests.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.simulated.world.simulation import Process

if TYPE_CHECKING:
    from tests.simulated.world.host import Host


class SimulatedMachine:
    def __init__(self, host: Host, process: Process) -> None:
        self.clock = host.clock
        self._host = host
        self._process = process

    # ---- containerd ----------------------------------------------------------------------------------

    # ---- the kernel ----------------------------------------------------------------------------------

    # ---- disks ---------------------------------------------------------------------------------------

    # ---- consensus -----------------------------------------------------------------------------------

    # ---- other hosts ---------------------------------------------------------------------------------
