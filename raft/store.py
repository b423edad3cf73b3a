"""Implements the embedded store: typed tables that change through atomic transactions.

`Store.apply` is the state machine that every member runs over the same log, so it is deterministic and handles any
input. It uses no clock, randomness or I/O, and returns errors as values. Objects are protobuf messages that are never
modified once stored, so threads and watchers share them.

A `TaskRevision` is a version of a service's spec, which its tasks share. It is stored exactly as long as a task refers
to it: the transaction that removes its last task deletes it too, and one that would leave a task without it is refused.

The store's own "revision" is unrelated to those: it is the log index of the latest change. A "resync" tells a watcher
to read the whole store again.
"""

from __future__ import annotations

import contextlib
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, TypeVar, cast

import trio
from google.protobuf.message import DecodeError, Message

from proto import objects_pb2 as objects
from proto import store_pb2
from proto.store_pb2 import TransactionResult
from raft.features import level
from raft.revisions import SharedRevision, retire, share
from raft.schema import KINDS, TASK_REVISIONS, Key, Kind, kind_of_message, meta_of
from raft.table import Listing, Table
from raft.transaction import ANY_VERSION, TRANSACTION_FORMAT
from raft.watch import Change, ChangeBatch, Subscription

__all__ = ["ANY_VERSION", "Change", "ChangeBatch", "Store", "Subscription", "Table"]

M = TypeVar("M", bound=Message)

REQUESTS_REMEMBERED_MAX = 4096  # part of the replicated state: every member must use the same number
OPERATIONS_MAX = 4096
IDENTIFIER_CHARACTERS_MAX = 128
WATCH_CHANGES_MAX = 20_000


class _Refusal(Exception):
    """Aborts the validation of a transaction, carrying its failed result."""

    def __init__(self, code: TransactionResult.Code.ValueType, operation: Any, message: str) -> None:
        super().__init__(message)
        self.result = TransactionResult(
            code=code, table=operation.table, id=operation.id[:IDENTIFIER_CHARACTERS_MAX], message=message
        )


class Store:
    """Holds all tables at one revision. It belongs to one thread, and its watchers to that thread's trio loop."""

    def __init__(self) -> None:
        self.revision = 0
        self._tables: dict[str, Table[Any]] = {kind.table: Table(kind) for kind in KINDS}
        self._requests: OrderedDict[str, TransactionResult] = OrderedDict()
        self._task_revisions: dict[str, SharedRevision] = {}  # keeps them alive; see raft/revisions.py
        self._subscriptions: list[Subscription] = []
        self._waiters = trio.lowlevel.ParkingLot()

    # ---- reading ------------------------------------------------------------------------------

    def table(self, message: type[M]) -> Table[M]:
        """Returns the table of a message class. Raises TypeError if that class is not stored."""
        return self._tables[kind_of_message(message).table]

    def get(self, message: type[M], identifier: str) -> M | None:
        """Returns the object of this class with this id."""
        return self.table(message).get(identifier)

    def objects(self) -> Listing:
        """Returns a snapshot of all objects, each with its table's name."""
        return Listing(self._tables.values())

    def requests(self) -> list[tuple[str, TransactionResult]]:
        """Returns the recent request ids that are remembered to detect retries, oldest first, with their results."""
        return list(self._requests.items())

    def remembers(self, request_id: str) -> bool:
        """Returns whether `apply` would answer this request id with an earlier result."""
        return request_id in self._requests

    def outcome_of(self, request_id: str) -> TransactionResult | None:
        """Returns the result of a remembered request, or None."""
        return self._requests.get(request_id)

    def watch(self, changes_max: int = WATCH_CHANGES_MAX) -> Subscription:
        """Subscribes to every change from now on, in order."""
        subscription = Subscription(self._unsubscribe, changes_max)
        self._subscriptions.append(subscription)
        return subscription

    async def changed(self, since_revision: int) -> int:
        """Waits until the store is beyond `since_revision` and returns its revision."""
        await trio.lowlevel.checkpoint()
        while self.revision <= since_revision:
            await self._waiters.park()
        return self.revision

    # ---- changing -----------------------------------------------------------------------------

    def apply(self, transaction: store_pb2.Transaction, revision: int) -> tuple[TransactionResult, list[Change]]:
        """Applies one transaction from the log. `revision` must exceed all earlier ones.

        Written objects get `revision` as their version. A remembered request id changes nothing and returns its first
        result. If the result is not OK, nothing was changed.
        """
        request_id = transaction.request_id
        if request_id and request_id in self._requests:
            return self._requests[request_id], []
        changes: list[Change] = []
        try:
            writes = self._validated_writes(transaction, revision)
        except _Refusal as refusal:
            result = refusal.result
        else:
            now_unix_ms = transaction.proposed_unix_ms
            actor = transaction.actor
            for (table, identifier), after in writes.items():
                content = b"" if after is None else after.SerializeToString()
                before = self._tables[table].replace(identifier, after, content)
                changes.append(Change(table, identifier, before, after, now_unix_ms, content, actor))
            if changes:
                self.revision = revision
                self._retain_task_revisions(changes)
            result = TransactionResult()  # OK
        result.revision = self.revision
        if request_id:
            self.remember(request_id, result)
        if changes and (self._subscriptions or self._waiters):
            self._publish(ChangeBatch(revision, changes))
        return result, changes

    @contextlib.contextmanager
    def rehearsal(self) -> Iterator[Callable[[store_pb2.Transaction, int], bool]]:
        """Yields a function that applies transactions tentatively, and rolls them back on exit.

        The function takes a transaction and a version, changes only the tables, and returns whether it succeeded.
        Watchers are not notified, so no other task may run: the block must not contain a checkpoint.
        """
        undo_log: list[Change] = []

        def apply_tentatively(transaction: store_pb2.Transaction, version: int) -> bool:
            try:
                writes = self._validated_writes(transaction, version)
            except _Refusal:
                return False
            changes = [
                Change(table, identifier, self._tables[table].replace(identifier, after), after)
                for (table, identifier), after in writes.items()
            ]
            undo_log.extend(changes)
            self._retain_task_revisions(changes)
            return True

        try:
            yield apply_tentatively
        finally:
            for change in reversed(undo_log):
                self._tables[change.table].replace(change.id, change.before)
            self._retain_task_revisions(undo_log)

    def absorb(self, changes: Sequence[Change], revision: int) -> None:
        """Copies changes that another member or thread has applied, and notifies the watchers."""
        for change in changes:
            self._tables[change.table].replace(change.id, change.after, change.content)
        self._retain_task_revisions(changes)
        self.revision = revision
        if changes:
            self._publish(ChangeBatch(revision, changes))

    def restore(
        self,
        stored: Iterable[tuple[str, Message]],
        requests: Iterable[tuple[str, TransactionResult]],
        revision: int,
    ) -> None:
        """Replaces everything with a snapshot. Watchers get a resync. Raises KeyError for an unknown table."""
        tables: dict[str, Table[Any]] = {kind.table: Table(kind) for kind in KINDS}
        for table, message in stored:
            tables[table].replace(meta_of(message).id, message, message.SerializeToString())
        self.take_over(tables.values(), requests, revision)

    def tables(self) -> list[Table[Any]]:
        """Returns copies of all tables as they are now, for `take_over` of another store."""
        return [table.copied() for table in self._tables.values()]

    def take_over(
        self, tables: Iterable[Table[Any]], requests: Iterable[tuple[str, TransactionResult]], revision: int
    ) -> None:
        """Replaces everything with these tables, one of each kind. Watchers get a resync."""
        self._tables = {table.kind.table: table for table in tables}
        self._task_revisions = {stored.meta.id: share(stored) for stored in self.table(objects.TaskRevision)}
        self._requests = OrderedDict(requests)
        self.revision = revision
        self._publish(ChangeBatch(revision, resync=True))

    def remember(self, request_id: str, result: TransactionResult) -> None:
        """Keeps a request's result; the oldest is forgotten beyond REQUESTS_REMEMBERED_MAX."""
        self._requests[request_id] = result
        while len(self._requests) > REQUESTS_REMEMBERED_MAX:
            self._requests.popitem(last=False)

    def _retain_task_revisions(self, changes: Iterable[Change]) -> None:
        """Keeps the stored task revisions alive, and deleted ones until the readers of these changes are done."""
        for change in [candidate for candidate in changes if candidate.table == TASK_REVISIONS]:
            change.held = shared_revision = share(cast(objects.TaskRevision, change.after or change.before))
            if change.id in self._tables[TASK_REVISIONS]:
                self._task_revisions[change.id] = shared_revision
            else:
                self._task_revisions.pop(change.id, None)
                self.table(objects.Task).hold_for_followers(shared_revision, shared_revision.size_bytes)
                retire(shared_revision)

    # ---- one transaction ----------------------------------------------------------------------

    def _validated_writes(
        self, transaction: store_pb2.Transaction, revision: int
    ) -> dict[tuple[str, str], Message | None]:
        """Validates a transaction and returns its writes by (table, id), with None for a deletion. Raises _Refusal."""
        # Read each field once, because every access creates a Python object.
        operations = transaction.operations[:]
        if transaction.format != TRANSACTION_FORMAT or len(operations) > OPERATIONS_MAX:
            raise _Refusal(
                TransactionResult.INVALID,
                store_pb2.Operation(),
                f"transaction of format {transaction.format} with {len(operations)} operations: "
                f"this store knows format {TRANSACTION_FORMAT} and at most {OPERATIONS_MAX} operations",
            )
        writes: dict[tuple[str, str], Message | None] = {}
        unique_operations: list[tuple[store_pb2.Operation, tuple[str, str]]] = []
        references: dict[str, int] = {}  # by revision id: how many more tasks refer to it afterwards
        for operation in operations:
            identifier = operation.id
            table = self._tables.get(operation.table)
            if not identifier or len(identifier) > IDENTIFIER_CHARACTERS_MAX:
                raise _Refusal(TransactionResult.INVALID, operation, "id is empty or too long")
            if table is None:
                raise _Refusal(TransactionResult.INVALID, operation, f"no table {operation.table!r}")
            kind = table.kind
            before = table.get(identifier)
            _check_version(operation, before)
            if operation.check_only:
                continue
            key = (kind.table, identifier)
            if key in writes:
                raise _Refusal(TransactionResult.INVALID, operation, "written twice in one transaction")
            if operation.object:
                writes[key] = _with_version_and_times(kind, operation, before, transaction.proposed_unix_ms, revision)
            elif before is not None:
                writes[key] = None
            if kind.unique:
                unique_operations.append((operation, key))
            elif kind.message is objects.Task:
                _count_references(references, before, writes.get(key))
            elif kind.message is objects.TaskRevision:
                references.setdefault(identifier, 0)
        if unique_operations:
            self._check_unique(unique_operations, writes)
        if references:
            self._resolve_task_revisions(references, writes)
        return writes

    def _resolve_task_revisions(
        self, references: dict[str, int], writes: dict[tuple[str, str], Message | None]
    ) -> None:
        """Adds the deletion of task revisions that no task refers to, and refuses if a needed one is missing."""
        tasks = self.table(objects.Task)
        revisions = self._tables[TASK_REVISIONS]
        for identifier, delta in references.items():
            key = (TASK_REVISIONS, identifier)
            if tasks.count_by("revision", identifier) + delta:
                if writes.get(key, revisions.get(identifier)) is None:
                    operation = store_pb2.Operation(table=TASK_REVISIONS, id=identifier)
                    message = "a task would refer to a revision that does not exist: read it again and retry"
                    raise _Refusal(TransactionResult.CONFLICT, operation, message)
            elif identifier in revisions:
                writes[key] = None
            else:
                writes.pop(key, None)

    def _check_unique(
        self,
        unique_operations: list[tuple[store_pb2.Operation, tuple[str, str]]],
        writes: dict[tuple[str, str], Message | None],
    ) -> None:
        claims: dict[tuple[str, str, Key], str] = {}
        for operation, (table_name, identifier) in unique_operations:
            after = writes.get((table_name, identifier))
            if after is None:
                continue
            table = self._tables[table_name]
            for name, key_of in table.kind.unique.items():
                key = key_of(after)
                if key is None:
                    continue
                holder = table.holder(name, key)
                is_taken = holder is not None and (table_name, holder) not in writes
                first_claimant = claims.setdefault((table_name, name, key), identifier)
                if is_taken or first_claimant != identifier:
                    raise _Refusal(
                        TransactionResult.DUPLICATE,
                        operation,
                        f"{table_name}: {name} {_key_text(key)} is taken already",
                    )

    def _publish(self, batch: ChangeBatch) -> None:
        for subscription in tuple(self._subscriptions):
            subscription.publish(batch)
        if self._waiters:
            self._waiters.unpark_all()

    def _unsubscribe(self, subscription: Subscription) -> None:
        if subscription in self._subscriptions:
            self._subscriptions.remove(subscription)


def _count_references(references: dict[str, int], before: Any, after: Any) -> None:
    old_id = "" if before is None else before.revision_id
    new_id = "" if after is None else after.revision_id
    if old_id != new_id:
        for identifier, delta in ((old_id, -1), (new_id, 1)):
            if identifier:
                references[identifier] = references.get(identifier, 0) + delta


def _check_version(operation: store_pb2.Operation, before: Message | None) -> None:
    expected = operation.expected_version
    if expected == ANY_VERSION:
        return
    actual = meta_of(before).version if before is not None else 0
    if actual != expected:
        raise _Refusal(
            TransactionResult.CONFLICT,
            operation,
            f"{operation.table}/{operation.id} has {_version_text(actual)}, "
            f"the request expects {_version_text(expected)}: read it again and retry",
        )


def _with_version_and_times(
    kind: Kind, operation: store_pb2.Operation, before: Message | None, now_unix_ms: int, revision: int
) -> Message:
    """Parses the operation's object, and sets its version and timestamps."""
    try:
        after = kind.message.FromString(operation.object)
    except DecodeError:
        raise _Refusal(TransactionResult.INVALID, operation, "the object cannot be read") from None
    if type(after) is objects.Cluster and isinstance(before, objects.Cluster):
        current_level = level(before.feature_level)
        new_level = level(after.feature_level)
        if new_level < current_level:
            raise _Refusal(
                TransactionResult.INVALID, operation, f"the cluster's feature level is {current_level} and never falls"
            )
    meta = meta_of(after)
    if meta.id != operation.id:
        raise _Refusal(TransactionResult.INVALID, operation, f"the object's own id is {meta.id!r}")
    meta.version = revision
    meta.created_unix_ms = meta_of(before).created_unix_ms if before is not None else now_unix_ms
    meta.updated_unix_ms = now_unix_ms
    meta.format = meta.format or 1
    return after


def _version_text(version: int) -> str:
    return f"version {version}" if version else "no version (it does not exist)"


def _key_text(key: Key) -> str:
    return "/".join(str(part) for part in key) if isinstance(key, tuple) else str(key)
