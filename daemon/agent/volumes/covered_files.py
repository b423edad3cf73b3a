"""Tells the leader which of a task's files would be covered by the mounts that a deploy adds."""

from __future__ import annotations

import contextlib
import itertools
import os
import posixpath
import stat
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path

import trio

from daemon.agent.volumes.primary import keep_mounted
from daemon.agent.volumes.role import VolumeHost
from daemon.node.errors import Kind, Refused
from daemon.node.rpc.caller import Caller
from proto.storage_pb2 import CoveredFiles, FindCoveredFilesRequest
from runtime.errors import NotFound, RuntimeFailure
from runtime.runtime import Runtime
from runtime.walk import walk
from runtime.written import ENTRIES_MAX, data_by_target
from storage import initial_files, project_record
from storage.beneath import opened_folder, opened_top
from storage.errors import StorageFailure
from storage.volumes import LocalVolumes

PATHS_MAX = 3  # how many files are named for each mount point
PATH_CHARACTERS_MAX = 200


class CoveredFileSearch:
    def __init__(self, host: VolumeHost, volumes: LocalVolumes, runtime: Runtime) -> None:
        self._host = host
        self._volumes = volumes
        self._runtime = runtime

    async def find_covered_files(self, request: FindCoveredFilesRequest, caller: Caller) -> CoveredFiles:
        reply = CoveredFiles()
        try:
            if request.layer:
                with contextlib.suppress(NotFound):
                    select = partial(data_by_target, up_unix_ms=request.up_unix_ms, targets=request.targets)
                    for target, paths in (await self._runtime.read_layer(request.layer, select) or {}).items():
                        reply.in_layer[target].CopyFrom(_summary(paths))
            for folder in request.folders:
                if paths := await self._in_volume(folder):
                    reply.in_volumes[folder.target].MergeFrom(_summary(paths))
        except (RuntimeFailure, StorageFailure, OSError) as error:
            raise Refused(f"the task's files cannot be read: {error}", Kind.NOT_POSSIBLE) from error
        return reply

    async def _in_volume(self, folder: FindCoveredFilesRequest.Folder) -> list[str]:
        async with contextlib.AsyncExitStack() as stack:
            data = self._volumes.path(folder.volume_id)
            if (volume := self._host.view.volume(folder.volume_id)) is not None and volume.HasField("claim"):
                data = (await stack.enter_async_context(keep_mounted(self._host, folder.volume_id))).data
            return await trio.to_thread.run_sync(lambda: [*_written_files(data, folder)], abandon_on_cancel=True)


def _written_files(data: Path, folder: FindCoveredFilesRequest.Folder) -> Iterator[str]:
    """Yields the files at the new mount point that came neither from an image nor from the project. Blocks."""
    subpath = posixpath.relpath(folder.target, folder.volume_target)
    filled_ns = 0
    with contextlib.suppress(FileNotFoundError):
        filled_ns = data.with_name(initial_files.RECORD).stat().st_ctime_ns
    if initial_files.is_unwritten(data):
        return
    project_paths = {os.fsdecode(entry.path) for entry in project_record.read(data).entries}
    with (
        contextlib.suppress(FileNotFoundError, NotADirectoryError),
        opened_top(data) as top,
        opened_folder(top, os.fsencode(subpath).split(b"/")) as descriptor,
    ):
        for path, info in itertools.islice(walk(descriptor), ENTRIES_MAX):
            is_written = info.st_ctime_ns >= filled_ns and posixpath.normpath(subpath + path) not in project_paths
            if stat.S_ISREG(info.st_mode) and is_written:
                yield folder.target + path


def _summary(paths: Iterable[str]) -> CoveredFiles.Files:
    ordered = sorted(paths)
    names = (os.fsencode(path).decode(errors="replace")[:PATH_CHARACTERS_MAX] for path in ordered[:PATHS_MAX])
    return CoveredFiles.Files(count=len(ordered), paths=names)
