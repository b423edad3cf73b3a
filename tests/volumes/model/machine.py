"""One host's volume code on a real disk, in this process. Tasks are folders that are open, not containers."""

from __future__ import annotations

import contextlib
import math
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

import trio

from daemon.agent.garbage import plan as garbage_plan
from daemon.agent.garbage.observation import Need, Observer
from daemon.agent.reports import Reports
from daemon.agent.volumes.agent import HostVolumes
from daemon.agent.volumes.data_guard import DataGuard
from daemon.agent.volumes.disks import Disks
from daemon.agent.volumes.importing import VolumeImports
from daemon.agent.volumes.lease_renewal import RenewalThread
from daemon.agent.volumes.leases import LeasePlan
from daemon.agent.volumes.promises import Promises
from daemon.agent.volumes.removal import VolumeRemover
from daemon.agent.volumes.role import VolumeHost
from daemon.agent.volumes.serving import VolumeServing
from daemon.node.config.sections import Config, HostConfig, LogsConfig, PoolConfig, StorageConfig
from daemon.node.host.system import System
from daemon.node.host.view import HostView
from daemon.state.tasks import alive, ended, named_volumes
from lab import disk
from proto import objects_pb2 as objects
from proto.process.signals import Signal
from storage import fence
from storage.errors import StorageFailure
from storage.holds import Holds
from storage.volumes import LocalVolumes

DISK_BYTES = 64 << 30  # sparse
DEVICE_BYTES = 1 << 20


def _run(*command: object) -> str:
    return subprocess.run([*map(str, command)], check=True, text=True, stdout=subprocess.PIPE).stdout.strip()


class _UnfencedHolds(Holds):
    """A host here is either off or reaches the leader, so no lease runs out under a task."""

    async def arm(self) -> None:
        pass


class _Renewer:
    """The real plan without its thread and connections."""

    def __init__(self, holds: Holds) -> None:
        self.plan, self._holds = LeasePlan(holds, fence.now_s()), holds
        self.follow = self.plan.follow
        self._answered = trio.Event()

    def renew_now(self) -> None:
        pass

    def renew(self, ask) -> None:
        request, now_s = self.plan.request(), fence.now_s()
        self.plan.granted(request, ask(request), now_s, now_s)
        self._answered.set()

    async def answered(self) -> None:
        await self._answered.wait()
        self._answered = trio.Event()

    async def run(self) -> None:
        pass


class _VolumeObserver(Observer):
    async def image_folders(self) -> list[Path]:
        return []


class Machine:
    def __init__(self, name: str, folder: Path, stack: contextlib.ExitStack) -> None:
        self.name, self.node_id, self.on = name, f"node-{name}", False
        self._folder, self._disk, self._run = folder, folder / "disk", folder / "run"
        self.pool = self._disk / "volumes"
        disk.make(self._disk, DISK_BYTES)
        stack.callback((folder / "disk.img").unlink)
        stack.callback(self._take_down)
        _run("truncate", "--size", DEVICE_BYTES, folder / "raw.img")
        device = Path(_run("losetup", "--find", "--show", folder / "raw.img"))
        stack.callback(_run, "losetup", "--detach", device)
        self._config = Config(
            host=HostConfig(state_folder=folder),
            logs=LogsConfig(folder=folder / "logs"),
            storage=StorageConfig(volumes_folder=self.pool, pools=(PoolConfig("raw", device),)),
        )
        self.open: dict[str, Path] = {}  # by task id: the data of tasks that run

    async def run(self, task_status=trio.TASK_STATUS_IGNORED) -> None:
        """From a boot until `cut`."""
        self.view, self.reports, self._changed = HostView(), Reports(), Signal()
        self._tasks: dict[str, trio.CancelScope] = {}
        self._done: set[str] = set()
        self._stopped, self.open = trio.Event(), {}
        self.reports.description(objects.NodeDescription(architecture="amd64", memory_bytes=1 << 34, feature_level=5))
        self._plain, holds = LocalVolumes(self.pool), _UnfencedHolds(self._run, "", "", list)
        holds.save()
        peers = SimpleNamespace(channel=lambda node_id, *_: (self.node_id, node_id))
        disks = Disks(self._config, holds, self.reports)
        host = VolumeHost(self.node_id, self.view, self.reports, peers, disks, holds, self._tasks.__contains__)
        host.promises = Promises(-math.inf)
        keeper = HostVolumes(host, lambda: None, RenewalThread())
        self.renewer = keeper.renewer = _Renewer(holds)
        self._data_guard, remover = (
            DataGuard(host, self._plain, keeper.open),
            VolumeRemover(self._plain, self.view, self.reports),
        )
        self.serving = VolumeServing(host, self._data_guard)
        self.imports = VolumeImports(self._plain, self.view, self.serving)
        self._followers = keeper.changed, self._data_guard.changed, remover.changed, self._changed.set
        try:
            async with trio.open_nursery() as self.nursery:
                for loop in (keeper.run, self._data_guard.run, remover.run):
                    self.nursery.start_soon(loop)
                self.on = True
                task_status.started()
        finally:
            self._stopped.set()

    def hear(self, state) -> None:
        self.view.apply(state)
        known = {task.meta.id: task for task in self.view.tasks}
        for task_id, scope in self._tasks.items():
            if task_id not in known or not alive(known[task_id]):
                scope.cancel()
        for task_id in known.keys() - self._tasks.keys() - self._done:
            self._tasks[task_id] = trio.CancelScope()
            self.nursery.start_soon(self._run_task, known[task_id])
        for follower in self._followers:
            follower()

    async def _run_task(self, task: objects.Task) -> None:
        task_id = task.meta.id

        def tell(state, message="", gone=False) -> None:
            running = state == objects.TASK_STATE_RUNNING
            status = objects.TaskStatus(state=state, message=message, ready=running, started_unix_ms=int(running))
            self.reports.task(task_id, status, gone, 0)

        state, message = objects.TASK_STATE_EXITED, "stopped"
        with self._tasks[task_id]:
            try:
                if ended(task) or not alive(task) or task.status.state >= objects.TASK_STATE_RUNNING:
                    raise StorageFailure("its container is gone")
                (name,) = named_volumes(task.spec)
                for volume in self.view.volumes:
                    if (volume.app, volume.meta.name) == (task.app, name):
                        waits = lambda words: tell(objects.TASK_STATE_PREPARING, words)  # noqa: E731
                        self.open[task_id] = (await self._data_guard.open(task_id, volume, waits)).path
                        tell(objects.TASK_STATE_RUNNING)
                        await trio.sleep_forever()
                raise StorageFailure(f"volume {name} is not on this host")
            except StorageFailure as error:
                state, message = objects.TASK_STATE_FAILED, str(error)
        self.open.pop(task_id, None)
        del self._tasks[task_id]
        self._done.add(task_id)
        tell(state, message, gone=True)

    async def prune(self) -> list[str]:
        """As `fairway prune --volumes`; the ids of what it has deleted."""
        observer = _VolumeObserver(self._config, System(self._config), None, self._plain, self.view)
        items = await observer.items(Need((), (), {}, self._tasks.__contains__, self.view.complete), 0)
        planned = garbage_plan.plan(await observer.file_systems(), items, 0, 100, 100, {"volume"})
        for each in planned.removals:
            await self._plain.remove(each.item.id)
        return [each.item.id for each in planned.removals]

    async def cut(self, commit_journal: bool = False) -> None:
        """A power cut: what was not synced is lost. The disk is back afterwards if it was missing."""
        self.on, self.open = False, {}
        disk.stop(self._disk, commit_journal)
        for mounted in self._mounts("xfs"):  # it would retry its writes for ever, and a freeze would wait for them
            with contextlib.suppress(OSError):
                disk.shut_down(Path(mounted), commit_journal=False)
        self.nursery.cancel_scope.cancel()
        await self._stopped.wait()
        self._unmount_volumes()
        if not any(f" {self._disk} " in line for line in Path("/proc/self/mounts").read_text().splitlines()):
            shutil.rmtree(self._disk, ignore_errors=True)
        await trio.to_thread.run_sync(disk.restart, self._disk)

    def lose_disk(self) -> None:
        """While it is off: it boots with a bare mount point."""
        disk.unmount(self._disk)

    def _mounts(self, file_system: str = "") -> list[str]:
        rows = (line.split() for line in Path("/proc/self/mounts").read_text().splitlines())
        return [row[1] for row in rows if row[1].startswith(f"{self._run}/") and file_system in ("", row[2])]

    def _unmount_volumes(self) -> None:
        if own := self._mounts():
            _run("umount", "--lazy", *own)
        shutil.rmtree(self._run, ignore_errors=True)

    def _take_down(self) -> None:
        self._unmount_volumes()
        if self._disk.is_mount():
            disk.unmount(self._disk)
