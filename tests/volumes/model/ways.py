"""Names every way in which the data of a volume are deleted or overwritten."""

from __future__ import annotations

import enum


class Way(enum.Enum):
    VOLUME_REMOVED = 1
    PREVIEW_EXPIRED = 2
    FAILOVER_EXPIRED = 3
    ANONYMOUS_SERVICE_REMOVED = 4
    ANONYMOUS_JOB_ENDED = 5
    ANONYMOUS_UNUSED = 6
    UNKNOWN_PRUNED = 7
    FILES_REPLACED = 8
    PATH_REPLACED = 9
    DUMP_RESTORED = 10
    REPLACED_CARRIED_ALONG = 11  # a volume is moved or converted while the trash has its earlier data
    RESTORED_IN_PLACE = 12
    SNAPSHOT_RESTORED = 13
    SNAPSHOT_REMOVED = 14
    NEWER_COPY_MET = 15
    MOVED = 16
    CONVERTED = 17
    PROJECT_FILES_UPDATED = 18
    MEMORY_LOST = 19
    GROWN_OFFLINE = 20
    PACKAGE_PURGED = 21
