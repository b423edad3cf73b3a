"""Records which tasks hold which volumes on this host and until when, for the fence and the next daemon.

A *hold* is that record for one volume.
"""

from __future__ import annotations

import contextlib
import json
import sys
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import trio

from storage import fence
from storage.errors import StorageFailure
from storage.mounting import unmount

START_S_MAX = 20.0


class Successor(NamedTuple):
    """Identifies a host that could take a volume over."""

    node_id: str
    name: str
    address: str
    api_port: int


class Terms(NamedTuple):
    """Describes a lease as the leader last granted it."""

    claim: int
    lease_s: float
    successors: list[Successor] | None  # None if any host could take over


@dataclass
class VolumeHold:
    """Records the mounts, tasks and lease of one volume on this host."""

    mounts: list[str] = field(default_factory=list)
    tasks: list[str] = field(default_factory=list)
    until_s: float | None = None  # when the lease ends, by `clock.boot_s`; None if there is no lease
    terms: Terms | None = None  # None below feature level 5

    def leased(self, claim: int, now_s: float) -> bool:
        """Returns whether a lease for this claim is still valid."""
        return now_s < (self.until_s or 0) and (self.terms is None or self.terms.claim == claim)

    def covers(self, node_id: str) -> bool:
        """Returns whether that host would wait for the lease to end before taking over.

        Only such a host may receive the volume's data.
        """
        successors = self.terms.successors if self.terms is not None else None
        return successors is None or any(successor.node_id == node_id for successor in successors)


class Fencing(NamedTuple):
    """Describes an action of the fence."""

    at_s: float  # by `clock.boot_s`
    tasks: list[str]  # the tasks that the fence killed, if they were running


class VolumeHolds(dict[str, VolumeHold]):
    """Maps volume ids to holds. Call `save` after a change.

    `folder` is in memory, and also contains the mount points. Another thread renews the leases, so change `until_s` and
    `terms` only under `lock`.
    """

    def __init__(self, folder: Path, cgroup_parent: str, watchdog: str, detaching: Callable[[], Sequence[str]]) -> None:
        """Loads the saved holds. `detaching` returns the command prefix that lets a program outlive the daemon."""
        self.folder = folder
        self.lock = threading.RLock()
        self._fence = [sys.executable, "-I", "-S", fence.__file__, str(folder), cgroup_parent, watchdog]
        self._detaching = detaching
        self._start_lock = trio.Lock()
        with contextlib.suppress(FileNotFoundError):
            self.update({name: _read(hold) for name, hold in json.loads((folder / fence.HOLDS).read_text()).items()})

    def save(self) -> None:
        with self.lock:
            self.folder.mkdir(mode=0o700, exist_ok=True)
            temporary = self.folder / ".new"
            temporary.write_text(json.dumps({name: _serialise_hold(hold) for name, hold in self.copy().items()}))
            temporary.replace(self.folder / fence.HOLDS)

    def leases(self) -> dict[str, tuple[float | None, Terms | None]]:
        return {name: (hold.until_s, hold.terms) for name, hold in self.copy().items()}

    def end_lease(self, volume_id: str) -> None:
        """Expires the lease now, which triggers the fence."""
        with self.lock:
            if self[volume_id].until_s:
                self[volume_id].until_s = 0.0
                self.save()

    def last_fencing(self, volume_id: str) -> Fencing | None:
        """Returns the fence's last action on a volume, if any."""
        with contextlib.suppress(OSError):
            return Fencing(**json.loads((self.folder / f"{volume_id}{fence.FENCED}").read_text()))
        return None

    async def arm(self) -> None:
        """Starts the fence if necessary, and waits until it is armed. Raises StorageFailure."""
        async with self._start_lock:
            if self._armed():
                return
            with trio.move_on_after(START_S_MAX):
                await self._start_fence()
                while not self._armed():  # noqa: ASYNC110 there is no event for a file lock
                    await trio.sleep(0.01)
                return
        raise StorageFailure("the fence does not start; the host's journal says why")

    async def _start_fence(self) -> None:
        await trio.run_process([*self._detaching(), *self._fence], check=False)

    def _armed(self) -> bool:
        with (self.folder / fence.ARMED).open("a") as file:
            return not fence.try_lock(file)

    async def drop(self, volume_id: str) -> None:
        """Unmounts a volume that no task uses any more. Raises StorageFailure."""
        if volume_id in self:
            for path in self[volume_id].mounts:
                await self._unmount(Path(path))
            self.pop(volume_id, None)
            self.save()
            (self.folder / f"{volume_id}{fence.FENCED}").unlink(missing_ok=True)

    async def _unmount(self, path: Path) -> None:
        await unmount(path)


def _serialise_hold(hold: VolumeHold) -> dict[str, Any]:
    """Serialises a hold, omitting absent terms because a Fairway version below feature level 5 may have to read it."""
    return {key: value for key, value in vars(hold).items() if key != "terms" or value is not None}


def _read(saved: dict[str, Any]) -> VolumeHold:
    """Parses a hold from holds.json."""
    hold = VolumeHold(**saved)
    if hold.terms is not None:
        claim, lease_s, successors = hold.terms
        hold.terms = Terms(claim, lease_s, successors and [Successor(*fields) for fields in successors])
    return hold
