"""Which tasks have which volumes on this host, and until when. The fence reads it, and so does the next daemon."""

from __future__ import annotations

import contextlib
import json
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import trio

from storage import fence
from storage.errors import StorageFailure
from storage.mounting import unmount

START_S_MAX = 5.0


@dataclass
class Hold:
    mounts: list[str] = field(default_factory=list)
    tasks: list[str] = field(default_factory=list)
    until_s: float | None = None  # by `fence.now_s`; None: it has no lease

    @property
    def leased(self) -> bool:
        return self.until_s is not None and fence.now_s() < self.until_s


class Holds(dict[str, Hold]):
    """By volume id; `save` after a change. `folder` is in memory, and also has the mount points."""

    def __init__(self, folder: Path, cgroup_parent: str, watchdog: str, detaching: Callable[[], Sequence[str]]) -> None:
        """`detaching`: what goes before a command that is to outlive the daemon."""
        self.folder = folder
        self._fence = [sys.executable, "-I", "-S", fence.__file__, str(folder), cgroup_parent, watchdog]
        self._detaching = detaching
        self._starting = trio.Lock()
        with contextlib.suppress(FileNotFoundError):
            self.update({name: Hold(**each) for name, each in json.loads((folder / fence.HOLDS).read_text()).items()})

    def save(self) -> None:
        self.folder.mkdir(mode=0o700, exist_ok=True)
        fresh = self.folder / ".new"
        fresh.write_text(json.dumps(self, default=vars))
        fresh.replace(self.folder / fence.HOLDS)

    def renew(self, until_s: Mapping[str, float]) -> None:
        for volume_id, until in until_s.items():
            self.setdefault(volume_id, Hold()).until_s = until
        self.save()

    async def arm(self) -> None:
        """Returns when the fence runs. Raises StorageFailure."""
        async with self._starting:
            if self._armed():
                return
            with trio.move_on_after(START_S_MAX):
                await trio.run_process([*self._detaching(), *self._fence], check=False)
                while not self._armed():  # noqa: ASYNC110 nothing tells of a lock
                    await trio.sleep(0.01)
                return
        raise StorageFailure("the fence does not start; the host's journal says why")

    def _armed(self) -> bool:
        with (self.folder / fence.ARMED).open("a") as file:
            return not fence.try_lock(file)

    async def drop(self, volume_id: str) -> None:
        """Unmounts a volume that no task has any more. Raises StorageFailure."""
        if volume_id in self:
            for path in self[volume_id].mounts:
                await unmount(Path(path))
            self.pop(volume_id, None)
            self.save()
