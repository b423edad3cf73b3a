"""Tracks one watched file system: the scans of its write locations, its history and its ballast."""

from __future__ import annotations

import errno
import logging
from collections.abc import Mapping
from pathlib import Path

from daemon.agent.disk_guard import pressure
from daemon.agent.disk_guard.meter import BALLAST_FILES, Ballast, DiskMeter, Scan
from daemon.agent.disk_guard.model import BYTES, Amount, Level, Location, LocationInfo, Snapshot

logger = logging.getLogger(__name__)

SLICE_S = 0.02  # of measuring, after which the results so far are evaluated
SCANS_AT_ONCE_MAX = 64  # that are paused; each holds descriptors


class FileSystem:
    """Measures one file system, and reserves space if `keeps_ballast`. Methods block and are not thread-safe."""

    def __init__(self, meter: DiskMeter, folder: Path, keeps_ballast: bool) -> None:
        self.folder = folder
        self.history: list[Snapshot] = []
        self.begun: Level | None = None  # the level when the last full measurement started
        self.scan_start_s = float("-inf")
        self.cost_s = 0.0  # of measuring since then
        self._meter = meter
        self._keeps_ballast = keeps_ballast
        self._ballast: Ballast | None = None
        self._sizes: dict[Location, Amount] = {}
        self._waiting: dict[Location, None] = {}
        self._scans: dict[Location, Scan] = {}

    @property
    def is_measuring(self) -> bool:
        return bool(self._waiting or self._scans)

    def level(self) -> Level:
        """Raises OSError."""
        return self.without_ballast(self._meter.level(self.folder))

    def without_ballast(self, level: Level) -> Level:
        """Subtracts the ballast from the usage, so that allocating or releasing it does not look like growth."""
        held = self._ballast.amount if self._ballast is not None else Amount()
        return level._replace(used=Amount(level.used.bytes - held.bytes, level.used.inodes - held.inodes))

    def lacks(self, places: Mapping[Location, LocationInfo]) -> bool:
        """Returns whether the measured locations differ from `places`."""
        return places.keys() != self._sizes.keys()

    def measure(self, places: Mapping[Location, LocationInfo], everything: bool, now_s: float) -> Snapshot:
        """Measures for one time slice: the new locations, or `everything`, plus unfinished scans. Locations take
        turns, so that one with millions of files does not starve the others. Raises OSError."""
        if everything:
            self.begun, self.scan_start_s, self.cost_s = self.level(), now_s, 0.0
        for place in self._scans.keys() - places.keys():
            self._scans.pop(place).close()
        self._sizes = {place: size for place, size in self._sizes.items() if place in places}
        due = (place for place in places if everything or place not in self._sizes)
        wanted = dict.fromkeys([*self._waiting, *due])
        self._waiting = {place: None for place in wanted if place in places and place not in self._scans}
        began_s = self._meter.working_s()
        while self.is_measuring and self._meter.working_s() < began_s + SLICE_S:
            self._advance(places)
        self.cost_s += self._meter.working_s() - began_s
        sharing = {task_id for owned in places.values() if len(owned.writers) > 1 for task_id in owned.writers}
        written = {task_id: self._meter.written_bytes(task_id) for task_id in sharing}
        snapshot = Snapshot(now_s, self.level(), dict(self._sizes), written)
        self.history = pressure.with_snapshot(self.history, snapshot, places)
        return snapshot

    def _advance(self, places: Mapping[Location, LocationInfo]) -> None:
        if self._waiting and len(self._scans) < SCANS_AT_ONCE_MAX:
            place = next(iter(self._waiting))
            del self._waiting[place]
            path = places[place].path
            scan = self._meter.scan_folder(path) if path else self._meter.scan_deleted(place.id, self.folder)
        else:
            scan = self._scans.pop(place := next(iter(self._scans)))
        try:
            next(scan)
            self._scans[place] = scan
        except StopIteration as end:
            self._sizes[place] = end.value

    def ballast_is_due(self, level: Level) -> bool:
        """Returns whether the ballast should be released or allocated now. Does not block."""
        size_bytes, counts_inodes = _ballast_bytes(level), level.size.inodes > 0
        if self._ballast is not None:
            return level.free.bytes < size_bytes // 4 or (counts_inodes and level.free.inodes < BALLAST_FILES)
        has_inodes = not counts_inodes or level.free.inodes > 16 * BALLAST_FILES
        return self._keeps_ballast and size_bytes > 0 and level.free.bytes > 5 * size_bytes and has_inodes

    def move_ballast(self) -> None:
        """Releases the ballast on a full disk, and allocates it again when there is room. Raises OSError."""
        if not self.ballast_is_due(level := self.level()):
            return
        if self._ballast is not None:
            logger.warning("the disk of %s is full: the space that was held in reserve is released", self.folder)
            self._ballast.release()
            self._ballast = None
            return
        try:
            self._ballast = self._meter.ballast(self.folder, _ballast_bytes(level))
        except OSError as error:
            self._keeps_ballast = error.errno == errno.ENOSPC  # else it would fail again
            logger.warning("no space can be held in reserve in %s: %s", self.folder, error.strerror)

    def close(self) -> None:
        if self._ballast is not None:
            self._ballast.release()
            self._ballast = None


def _ballast_bytes(level: Level) -> int:
    """Returns a size above `pressure.min_growth`, so that a task that also consumes the ballast is detected."""
    return pressure.min_growth(level, BYTES) * 5 // 4
