"""Kills and removes the exec sessions that an earlier daemon left in containers.

An exec session is an additional process in a container, as with `docker exec`. Each has a folder with its FIFOs.
"""

from __future__ import annotations

import logging
import os
import shutil
import signal
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import trio

from proto import containerd_pb2 as api
from runtime.containerd.connection import Connection
from runtime.errors import NotFound, RuntimeFailure, Unavailable
from runtime.exec import session as process_session

log = logging.getLogger(__name__)

END_MS_MAX = 10_000
KILL_POLL_MS = 20
OWNER = "process"  # file with the container id and, once started, the PID and start time


@dataclass(frozen=True)
class Leftover:
    """Holds a leftover session's folder and the descriptors of its FIFOs."""

    folder: Path
    files: tuple[int, ...]


def note_owner(folder: Path, container_id: str, process: tuple[int, int] | None = None) -> None:
    """Records the session's process for a later daemon. The folder is on tmpfs, so no sync is needed."""
    (folder / OWNER).write_text(" ".join([container_id, *map(str, process or ())]))


def find_leftovers(exec_folder: Path) -> list[Leftover]:
    """Returns the leftover sessions and reopens their FIFOs.

    A shim that is starting a process answers no request until the other ends of the FIFOs are open.
    """
    folders = list(exec_folder.iterdir()) if exec_folder.is_dir() else []
    return [Leftover(folder, _open_fifos(folder)) for folder in folders]


async def end_leftovers(connection: Connection, leftovers: Sequence[Leftover]) -> None:
    """Kills the sessions' remaining processes and removes the sessions. Waits until containerd is available."""
    for session in leftovers:
        try:
            await _end(connection, session.folder)
        finally:
            for file in session.files:
                os.close(file)
        shutil.rmtree(session.folder, ignore_errors=True)


async def delete_process(connection: Connection, container_id: str, exec_id: str) -> None:
    """Deletes the process from containerd, killing it if necessary. The caller must set a timeout."""
    delete = api.DeleteProcessRequest(container_id=container_id, exec_id=exec_id)
    kill = api.KillRequest(container_id=container_id, exec_id=exec_id, signal=signal.SIGKILL)
    while True:
        try:
            await connection.do("tasks.v1.Tasks/DeleteProcess", delete)
            return
        except NotFound:
            return
        except Unavailable:
            await connection.wait_healthy()
        except RuntimeFailure:  # the process still runs, or containerd has not noticed its exit yet
            with suppress(RuntimeFailure):
                await connection.do("tasks.v1.Tasks/Kill", kill)
            await trio.sleep(KILL_POLL_MS / 1000)


async def _end(connection: Connection, folder: Path) -> None:
    try:
        container_id, *process = (folder / OWNER).read_text().split()
    except (OSError, ValueError):  # containerd never learned of the process
        return
    if len(process) == 2:
        await trio.to_thread.run_sync(process_session.kill_session, int(process[0]), int(process[1]))
    await connection.wait_healthy()  # deliberately outside the timeout
    with trio.move_on_after(END_MS_MAX / 1000) as scope:
        await delete_process(connection, container_id, folder.name)
    if scope.cancelled_caught:
        log.warning("process %s of container %s is left", folder.name, container_id)


def _open_fifos(folder: Path) -> tuple[int, ...]:
    """Opens the folder's FIFOs read-write, so that neither side blocks on opening (fifo(7))."""
    files = []
    for path in folder.iterdir():
        if path.is_fifo():
            with suppress(OSError):
                files.append(os.open(path, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC))
    return tuple(files)
