"""Decides whether and when to retry a registry request. Does no I/O.

429 and 503 may carry Retry-After, in seconds or as a date (RFC 9110, 10.2.3). Docker Hub's pull limit causes 429 for
hours, so a long delay is reported as an error.
"""

from __future__ import annotations

import email.utils

from proto.process.backoff import delay_after

TRIES_MAX = 5  # consecutive attempts without progress
WAIT_S_MIN = 0.5
WAIT_S_MAX = 15.0
RETRY_AFTER_S_MAX = 60.0  # a longer Retry-After is reported as an error instead
REPEATED_STATUSES = frozenset({408, 425, 429, 500, 502, 503, 504})


def wait_s(attempt: int, jitter: float) -> float:
    """Returns the exponential backoff after `attempt`, scaled to 50-100% by `jitter` (0 to 1)."""
    return delay_after(attempt, WAIT_S_MIN, WAIT_S_MAX) * (0.5 + jitter / 2)


def parse_retry_after(retry_after: str, now_unix_s: float) -> float | None:
    """Returns the delay in a Retry-After header, or None if it is missing or invalid."""
    text = retry_after.strip()
    if text.isdigit():
        return float(min(int(text), 10**9))
    try:
        moment = email.utils.parsedate_to_datetime(text)
    except ValueError:
        return None
    return max(0.0, moment.timestamp() - now_unix_s)


def repeat_after_s(status: int, retry_after: str, attempt: int, jitter: float, now_unix_s: float) -> float | None:
    """Returns the delay after `attempt`, which counts from 1, or None if the response is final."""
    if status not in REPEATED_STATUSES or attempt >= TRIES_MAX:
        return None
    requested_s = parse_retry_after(retry_after, now_unix_s)
    if requested_s is None:
        return wait_s(attempt, jitter)
    return requested_s if requested_s <= RETRY_AFTER_S_MAX else None
