"""Folds a flood of audit records into a few summary records, each with a count. Pure.

To fold a record is to count it in a summary instead of storing it.
"""

from __future__ import annotations

from collections import Counter
from copy import deepcopy

from proto.audit_pb2 import AuditRecord

WINDOW_S = 60.0
REPEATS_MAX = 5  # identical calls per window that are stored individually
REFUSALS_MAX = 30  # refusals per actor and window that are stored individually; the same limit applies to failures
VARIOUS = "various"  # the action in the summary of an actor's refusals beyond REFUSALS_MAX


class Folding:
    """Folds the records of one window. Allowed calls are folded only with identical ones, so no flood hides them."""

    def __init__(self) -> None:
        self._stored: Counter[object] = Counter()  # records stored individually, by content and by (actor, outcome)
        self._summaries: dict[bytes, AuditRecord] = {}

    def folds(self, record: AuditRecord) -> bool:
        """Adds the record to a summary, or returns False if it must be stored by itself."""
        key = _key(record)
        actor_key = (record.actor, record.outcome)
        if self._stored[key] >= REPEATS_MAX:
            self._fold(record, record.origin)
        elif record.outcome != AuditRecord.OUTCOME_ALLOWED and self._stored[actor_key] >= REFUSALS_MAX:
            catch_all_record = AuditRecord(
                unix_ms=record.unix_ms, actor=record.actor, action=VARIOUS, outcome=record.outcome
            )
            catch_all_record.meta.CopyFrom(record.meta)
            self._fold(catch_all_record, record.origin)
        else:
            self._stored.update((key, actor_key))
            return False
        return True

    def summaries(self) -> list[AuditRecord]:
        return list(self._summaries.values())

    def _fold(self, record: AuditRecord, origin: str) -> None:
        """Counts the record in its summary, which keeps an origin only if all its calls share it."""
        summary = self._summaries.setdefault(_key(record), deepcopy(record))
        summary.origin = origin if not summary.count or summary.origin == origin else ""
        summary.count += 1
        summary.last_unix_ms = record.unix_ms


def _key(record: AuditRecord) -> bytes:
    record_copy = deepcopy(record)
    record_copy.meta.id = ""
    record_copy.unix_ms = 0
    return record_copy.SerializeToString(deterministic=True)
