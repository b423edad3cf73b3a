"""Provides tasks with their secrets and configs.

They are fetched from a voter when the task starts, written for the container, and removed with it. Secrets stay in this
host's memory. Only a task with `on_disconnect: keep` also has an encrypted copy on disk.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import grpc
import trio

from daemon.agent.disconnected.secret_cache import SecretCache
from daemon.agent.session.leader_search import Leader
from daemon.agent.task_failure import TaskFailure
from daemon.node.errors import Kind, Refused
from daemon.node.host.view import HostView
from daemon.node.rpc.peers import Peers
from daemon.state.files import format_file_mount
from proto import objects_pb2 as objects
from proto.host_pb2 import FileContent, ReadTaskFilesReply, ReadTaskFilesRequest
from proto.process.grpc_trio import call
from runtime.model import BindMount
from spec.secret_variables import variable_from
from spec.zones import stays_on_disconnect
from storage.memory_files import MemoryFiles, write_file

FETCH_S_MAX = 20.0
CALL_S_MAX = 3.0
RETRY_S = 0.2
MODE_DEFAULT = 0o444
# Errors that a retry, with this voter or another, would not fix.
FINAL = (grpc.StatusCode.NOT_FOUND,)

# Reads a task's files from this host's own store, by task id. Raises Refused.
OwnContents = Callable[[str], ReadTaskFilesReply]


class SecretAgent:
    """Fetches the secrets and configs of tasks.

    `own` reads them from the local store if this host is a Raft member; otherwise they come from `voters`. `copies` is
    the encrypted cache on disk.
    """

    def __init__(
        self,
        memory: MemoryFiles,
        view: HostView,
        peers: Peers,
        voters: Callable[[], Sequence[Leader]],
        own: OwnContents | None,
        copies: SecretCache | None = None,
    ) -> None:
        self._memory = memory
        self._view = view
        self._peers = peers
        self._voters = voters
        self._read_local = own
        self._cache = copies

    async def prepare(self, task: objects.Task, folder: Path) -> tuple[tuple[BindMount, ...], dict[str, str]]:
        """Writes a task's files, and returns their mounts and the variables that come from secrets. Configs go below
        `folder`. Raises TaskFailure, StorageFailure, OSError."""
        file_mounts = task.spec.container.files
        if not file_mounts:
            return (), {}
        contents = await (self._cached_contents(task) if stays_on_disconnect(task.spec) else self._contents(task))
        self._remove_leftovers()
        mounts = []
        variables = {}
        for number, (mount, content) in enumerate(zip(file_mounts, contents, strict=True)):
            if mount.variable:
                variables[mount.variable] = _as_variable(mount, content)
                continue
            name = f"file-{number}"
            mode = mount.mode or MODE_DEFAULT
            if mount.kind == objects.FILE_KIND_SECRET:
                path = self._memory.write(task.meta.id, name, content, mount.uid, mount.gid, mode)
            else:
                path = write_file(folder / name, content, mount.uid, mount.gid, mode)
            mounts.append(BindMount(path, mount.target, read_only=True))
        return tuple(mounts), variables

    def remove(self, task_id: str) -> None:
        """Removes a task's secrets. Safe to repeat."""
        self._memory.remove(task_id)
        if self._cache is not None:
            self._cache.remove(task_id)

    def _remove_leftovers(self) -> None:
        """Removes secrets that an earlier daemon left behind for tasks that are no longer in the view."""
        if self._view.complete:
            owners = self._memory.owners().union(self._cache.names() if self._cache is not None else ())
            for task_id in owners - {task.meta.id for task in self._view.tasks}:
                if "." not in task_id:  # a name with a dot is a cache file that is being written
                    self.remove(task_id)

    async def _cached_contents(self, task: objects.Task) -> list[bytes]:
        """Returns the contents through the cache. A task's files never change, so a cached copy is never stale."""
        if self._cache is None:
            return await self._contents(task)
        if (saved := await trio.to_thread.run_sync(self._cache.read, task.meta.id)) is not None:
            return [file.content for file in ReadTaskFilesReply.FromString(saved).files]
        contents = await self._contents(task)
        copy = ReadTaskFilesReply(files=[FileContent(content=content) for content in contents])
        await trio.to_thread.run_sync(self._cache.write, task.meta.id, copy.SerializeToString())
        return contents

    async def _contents(self, task: objects.Task) -> list[bytes]:
        problem = "no voter is known"
        with trio.move_on_after(FETCH_S_MAX):
            while True:
                for fetch in [self._fetch_local, *(self._fetcher(voter) for voter in self._voters())]:
                    try:
                        return _in_order(task, await fetch(task.meta.id))
                    except Refused as refused:
                        if refused.kind is Kind.NOT_FOUND:
                            raise TaskFailure(refused.message) from refused
                        problem = refused.message or problem
                await trio.sleep(RETRY_S)
        raise TaskFailure(f"{format_file_mount(task.spec.container.files[0])} is not available: {problem}")

    async def _fetch_local(self, task_id: str) -> ReadTaskFilesReply:
        if self._read_local is None:
            raise Refused("", Kind.UNAVAILABLE)
        return self._read_local(task_id)

    def _fetcher(self, voter: Leader) -> Callable[[str], Awaitable[ReadTaskFilesReply]]:
        async def fetch(task_id: str) -> ReadTaskFilesReply:
            stub = self._peers.host(voter.node_id, voter.address, voter.api_port)
            try:
                reply: ReadTaskFilesReply = await call(
                    stub.ReadTaskFiles(ReadTaskFilesRequest(task_id=task_id), timeout=CALL_S_MAX)  # type: ignore[arg-type]
                )
            except grpc.aio.AioRpcError as error:
                kind = Kind.NOT_FOUND if error.code() in FINAL else Kind.UNAVAILABLE
                raise Refused(error.details() or error.code().name, kind) from error
            return reply

        return fetch


def _as_variable(mount: objects.FileMount, content: bytes) -> str:
    try:
        return variable_from(mount, content)
    except ValueError as error:
        raise TaskFailure(f"{format_file_mount(mount)} cannot be the value of {mount.variable}: {error}") from None


def _in_order(task: objects.Task, reply: ReadTaskFilesReply) -> list[bytes]:
    contents = {file.file_id: file.content for file in reply.files}
    try:
        return [contents[mount.file_id] for mount in task.spec.container.files]
    except KeyError:
        raise Refused("a voter told other files than the task has", Kind.UNAVAILABLE) from None
