"""A fault ends without help from the daemon."""

from __future__ import annotations

import os
import select
from pathlib import Path

import pytest
import trio

from daemon.node.errors import Refused
from daemon.operations.chaos.holder import FaultResources, hold_fault


@pytest.mark.parametrize("daemon", ["hangs", "dies", "aborts"])
def test_no_process_keeps_the_descriptor(daemon: str) -> None:
    watched, given = os.pipe()

    def released() -> bool:
        return bool(select.select([watched], [], [], 20)[0])

    async def main() -> None:
        async with hold_fault(FaultResources(given, workers=1), 2_000 if daemon == "hangs" else 60_000) as process:
            if daemon == "dies":
                await process.stdin.aclose()
            assert daemon == "aborts" or released()
        assert released()

    try:
        trio.run(main)
    finally:
        os.close(watched)


def test_no_load_begins_outside_the_tasks_control_group(tmp_path: Path) -> None:
    async def main() -> None:
        async with hold_fault(FaultResources(workers=1, groups=[tmp_path / "gone"]), 60_000):
            pass

    with pytest.raises(Refused, match="did not begin"):
        trio.run(main)
