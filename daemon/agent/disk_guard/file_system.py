"""Tracks one watched file system: the sizes of its locations over time, and its ballast.

A *location* is a folder that tasks write to, or a task's open deleted files. A `Snapshot` is a measurement of all
locations at one moment. The *ballast* is disk space that the daemon reserves, and releases when the disk is full.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import Mapping
from pathlib import Path

from daemon.agent.disk_guard import pressure
from daemon.agent.disk_guard.meter import BALLAST_FILES, Ballast, DiskMeter, Scan
from daemon.agent.disk_guard.model import BYTES, Amount, DiskUsage, Location, LocationInfo, Snapshot

logger = logging.getLogger(__name__)

SLICE_S = 0.02  # time slice for measuring, after which the results so far are evaluated
SCANS_AT_ONCE_MAX = 64  # limit on paused scans; each holds file descriptors


class FileSystem:
    """Measures one file system, and reserves space if `keeps_ballast`. Methods block and are not thread-safe."""

    def __init__(self, meter: DiskMeter, folder: Path, keeps_ballast: bool) -> None:
        self.folder = folder
        self.history: list[Snapshot] = []
        self.usage_at_scan_start: DiskUsage | None = None  # of the last full measurement
        self.scan_start_s = float("-inf")
        self.cost_s = 0.0  # time spent measuring since `scan_start_s`
        self._meter = meter
        self._keeps_ballast = keeps_ballast
        self._ballast: Ballast | None = None
        self._sizes: dict[Location, Amount] = {}
        self._queue: dict[Location, None] = {}
        self._scans: dict[Location, Scan] = {}

    @property
    def is_measuring(self) -> bool:
        return bool(self._queue or self._scans)

    def usage(self) -> DiskUsage:
        """Returns the size, used and free space, without the ballast. Raises OSError."""
        return self.without_ballast(self._meter.usage(self.folder))

    def without_ballast(self, usage: DiskUsage) -> DiskUsage:
        """Subtracts the ballast from the usage, so that allocating or releasing it does not look like growth."""
        ballast_amount = self._ballast.amount if self._ballast is not None else Amount()
        return usage._replace(
            used=Amount(usage.used.bytes - ballast_amount.bytes, usage.used.inodes - ballast_amount.inodes)
        )

    def locations_changed(self, locations: Mapping[Location, LocationInfo]) -> bool:
        """Returns whether the measured locations differ from `locations`."""
        return locations.keys() != self._sizes.keys()

    def measure(self, locations: Mapping[Location, LocationInfo], everything: bool, now_s: float) -> Snapshot:
        """Measures the new locations, or all of them with `everything`, for one time slice. Raises OSError.

        Unfinished scans continue too. Locations take turns, so that one with millions of files does not starve others.
        """
        if everything:
            self.usage_at_scan_start = self.usage()
            self.scan_start_s = now_s
            self.cost_s = 0.0
        for location in self._scans.keys() - locations.keys():
            self._scans.pop(location).close()
        self._sizes = {location: size for location, size in self._sizes.items() if location in locations}
        unmeasured_locations = (location for location in locations if everything or location not in self._sizes)
        queued_locations = dict.fromkeys([*self._queue, *unmeasured_locations])
        self._queue = {
            location: None for location in queued_locations if location in locations and location not in self._scans
        }
        began_s = self._meter.scan_clock_s()
        while self.is_measuring and self._meter.scan_clock_s() < began_s + SLICE_S:
            self._advance(locations)
        self.cost_s += self._meter.scan_clock_s() - began_s
        shared_writers = {task_id for info in locations.values() if len(info.writers) > 1 for task_id in info.writers}
        written_by_task = {task_id: self._meter.written_bytes(task_id) for task_id in shared_writers}
        snapshot = Snapshot(now_s, self.usage(), dict(self._sizes), written_by_task)
        self.history = pressure.with_snapshot(self.history, snapshot, locations)
        return snapshot

    def _advance(self, locations: Mapping[Location, LocationInfo]) -> None:
        if self._queue and len(self._scans) < SCANS_AT_ONCE_MAX:
            location = next(iter(self._queue))
            del self._queue[location]
            path = locations[location].path
            scan = self._meter.scan_folder(path) if path else self._meter.scan_deleted(location.id, self.folder)
        else:
            scan = self._scans.pop(location := next(iter(self._scans)))
        try:
            next(scan)
            self._scans[location] = scan
        except StopIteration as end:
            self._sizes[location] = end.value

    def ballast_is_due(self, usage: DiskUsage) -> bool:
        """Returns whether the ballast should be released or allocated now. Does not block."""
        size_bytes = _ballast_bytes(usage)
        counts_inodes = usage.size.inodes > 0
        if self._ballast is not None:
            return usage.free.bytes < size_bytes // 4 or (counts_inodes and usage.free.inodes < BALLAST_FILES)
        has_inodes = not counts_inodes or usage.free.inodes > 16 * BALLAST_FILES
        return self._keeps_ballast and size_bytes > 0 and usage.free.bytes > 5 * size_bytes and has_inodes

    def reconcile_ballast(self) -> None:
        """Releases the ballast on a full disk, and allocates it again when there is space. Raises OSError."""
        if not self.ballast_is_due(usage := self.usage()):
            return
        if self._ballast is not None:
            logger.warning("the disk of %s is full: the space that was held in reserve is released", self.folder)
            self._ballast.release()
            self._ballast = None
            return
        try:
            self._ballast = self._meter.ballast(self.folder, _ballast_bytes(usage))
        except OSError as error:
            self._keeps_ballast = error.errno == errno.ENOSPC  # any other error would recur
            logger.warning("no space can be held in reserve in %s: %s", self.folder, error.strerror)

    def close(self) -> None:
        if self._ballast is not None:
            self._ballast.release()
            self._ballast = None


def _ballast_bytes(usage: DiskUsage) -> int:
    """Returns the ballast's size.

    It exceeds the least growth for which a task is stopped, so that a task that fills the released space is detected.
    """
    return pressure.min_growth(usage, BYTES) * 5 // 4
