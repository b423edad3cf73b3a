"""Runs fairwayd with a profiler on its event loop. SIGUSR1 starts it, and SIGUSR2 writes FILE."""

from __future__ import annotations

import cProfile
import signal
import sys
import time
from pathlib import Path

from daemon.main import main

FILE = Path("/var/log/fairway/fairwayd.prof")


def _prepare() -> None:
    profile = cProfile.Profile(time.thread_time)

    def start(*_: object) -> None:
        profile.clear()
        profile.enable()

    def write(*_: object) -> None:
        profile.dump_stats(FILE.with_suffix(".new"))
        FILE.with_suffix(".new").replace(FILE)

    signal.signal(signal.SIGUSR1, start)
    signal.signal(signal.SIGUSR2, write)


if __name__ == "__main__":
    _prepare()
    sys.exit(main())
