"""Keeps large changes from using up the reserve of the cluster's state (raft/reserve.py) while the disk is full."""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

from google.protobuf.message import Message

from daemon.access.call import Call
from daemon.node.errors import Kind, Refused
from daemon.node.host.disk_space import is_full
from proto.rules.callers import Runs
from spec.words import bytes_text

REQUEST_BYTES_MAX = 32 << 10


@contextlib.asynccontextmanager
async def guard_disk_reserve(
    statvfs: Callable[[Path], os.statvfs_result], call: Call, request: Any
) -> AsyncIterator[None]:
    """Refuses a large change while the leader's disk is full; registered in `Feature.around_calls`."""
    rule = call.method.rule
    if rule.changes and rule.runs is Runs.LEADER and isinstance(request, Message):
        with contextlib.suppress(OSError):
            if request.ByteSize() > REQUEST_BYTES_MAX and is_full(statvfs(call.member.settings.state_folder)):
                raise Refused(
                    f"the leader's disk is full, so it takes no change of more than {bytes_text(REQUEST_BYTES_MAX)}; "
                    "free some space there: `fairway doctor` says where",
                    Kind.EXHAUSTED,
                )
    yield
