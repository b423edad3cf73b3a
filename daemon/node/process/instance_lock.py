"""Allows only one daemon per host, since two would take over each other's socket, containers and network."""

from __future__ import annotations

import fcntl
import os
from pathlib import Path
from typing import TextIO

from daemon.node.errors import Kind, Refused

LOCK_NAME = "fairwayd.lock"


def lock_instance(run_folder: Path) -> TextIO:
    """Takes a lock that the kernel releases however this process ends. Keep the returned file open.

    Raises Refused (NOT_POSSIBLE) if another daemon uses this run folder, or the folder is unusable.
    """
    path = run_folder / LOCK_NAME
    try:
        run_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        file = path.open("a+")
    except OSError as error:
        raise Refused(f"cannot use {path}: {error.strerror}; see [host] run_folder", Kind.NOT_POSSIBLE) from error
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        file.seek(0)
        process = file.read(20).strip()
        file.close()
        raise Refused(
            f"another fairwayd{f' (process {process})' if process else ''} runs on this host; stop it first, or give "
            "this one a run_folder, a state_folder and ports of its own",
            Kind.NOT_POSSIBLE,
        ) from error
    file.truncate(0)
    file.write(f"{os.getpid()}\n")
    file.flush()
    return file
