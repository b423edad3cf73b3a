"""Rejects large writes while the disk is full, to protect the space preallocated for the store (raft/reserve.py)."""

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
from proto.rules.callers import ServedBy
from spec.formatting import bytes_text

REQUEST_BYTES_MAX = 32 << 10


@contextlib.asynccontextmanager
async def guard_disk_reserve(
    statvfs: Callable[[Path], os.statvfs_result], call: Call, request: Any
) -> AsyncIterator[None]:
    """Refuses a large change while the leader's disk is full. It is an interceptor of the control API."""
    rule = call.method.rule
    if rule.mutates and rule.served_by is ServedBy.LEADER and isinstance(request, Message):
        with contextlib.suppress(OSError):
            if request.ByteSize() > REQUEST_BYTES_MAX and is_full(statvfs(call.member.settings.state_folder)):
                raise Refused(
                    f"the leader's disk is full, so it rejects changes larger than {bytes_text(REQUEST_BYTES_MAX)}; "
                    "free some space on the leader (`fairway doctor` shows where)",
                    Kind.EXHAUSTED,
                )
    yield
