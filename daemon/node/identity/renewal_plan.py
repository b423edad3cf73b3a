"""Decides when a certificate is renewed, how severe a failure is, and who may serve the API. Does no I/O."""

from __future__ import annotations

import enum

from proto import objects_pb2 as objects
from proto.process.backoff import delay_after

RETRY_MS_MIN = 10_000
RETRY_MS_MAX = 3_600_000
WARN_LEFT_FRACTION = 1 / 4  # the share of the lifetime that is left; renewal begins at a third
ALARM_LEFT_FRACTION = 1 / 10

_JITTER_FRACTION = 1 / 20


class Urgency(enum.IntEnum):
    """Grades how severely a failed renewal is reported."""

    CALM = 0
    WARN = 1
    ALARM = 2
    EXPIRED = 3


def renewal_due_unix_ms(begins_unix_ms: int, expires_unix_ms: int, jitter: float) -> int:
    """Returns the time at 2/3 of the lifetime, plus up to 1/20 of it by `jitter` (0 to 1) to spread out hosts."""
    lifetime_ms = expires_unix_ms - begins_unix_ms
    return begins_unix_ms + round(lifetime_ms * (2 / 3 + _JITTER_FRACTION * jitter))


def retry_wait_ms(failures: int, left_ms: int, jitter: float) -> int:
    """Returns the delay after `failures` consecutive failures, which doubles from RETRY_MS_MIN to RETRY_MS_MAX.

    It is capped at a tenth of `left_ms`, the time until expiry. `jitter` (0 to 1) shortens it by up to half, but never
    below RETRY_MS_MIN.
    """
    wait_ms = min(delay_after(failures, RETRY_MS_MIN, RETRY_MS_MAX), max(RETRY_MS_MIN, left_ms // 10))
    return max(RETRY_MS_MIN, round(wait_ms * (1 - jitter / 2)))


def urgency(begins_unix_ms: int, expires_unix_ms: int, now_unix_ms: int) -> Urgency:
    """Returns the severity of a failed renewal, by how soon the certificate expires."""
    remaining_ms = expires_unix_ms - now_unix_ms
    lifetime_ms = max(1, expires_unix_ms - begins_unix_ms)
    if remaining_ms <= 0:
        return Urgency.EXPIRED
    if remaining_ms < lifetime_ms * ALARM_LEFT_FRACTION:
        return Urgency.ALARM
    return Urgency.WARN if remaining_ms < lifetime_ms * WARN_LEFT_FRACTION else Urgency.CALM


def has_api_name(cluster: objects.Cluster, role: objects.NodeRole.ValueType) -> bool:
    """Returns whether the node's certificate gets the DNS name by which clients verify the API.

    With that name, a worker that takes over a voter's address can pose as the cluster. Workers keep it only where
    health checks may rely on it: in a cluster without the `strict` security defaults, until the CA is first replaced.
    """
    return role == objects.NODE_ROLE_VOTER or not (cluster.strict or len(cluster.authorities) > 1)
