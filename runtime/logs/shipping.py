"""Ships task logs to their receivers, using the log files as the queue.

A *receiver* is an external log service, such as syslog. Unsent lines wait in the files, within the log's limits, and
shipping resumes at the same position after a restart. Lines are sent in order and at least once: they are repeated if
delivery is uncertain.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import trio

from proto.host_pb2 import LogLine
from proto.process.backoff import Backoff
from runtime.logs import reader as log_reader
from runtime.logs import receivers as log_receiver
from runtime.logs.receivers import Receiver, SendPosition
from runtime.logs.sending import HTTP_THREADS_MAX, Rejected, Sender, sender_to

log = logging.getLogger(__name__)

SEND_S_MAX = 15.0
RETRY_S_MIN = 0.5
RETRY_S_MAX = 30.0
GATHER_S = 0.2  # delay that lets lines accumulate into a batch
LINES_MAX = 1_000  # per message
READER_THREADS_MAX = 2
NOTE_AFTER_S = 3.0  # how long sending must fail before the log gets a note
LOSSES_MAX = 200  # services whose newest loss is remembered


class Loss(NamedTuple):
    """Describes lines that a receiver will never get."""

    receiver: Receiver
    reason: str
    at_s: float  # by trio's clock


class Shipment:
    """Tracks one log's delivery failures since the daemon started."""

    def __init__(self, receiver: Receiver) -> None:
        self.receiver = receiver
        self.failures = 0  # number of failed attempts
        self.error = ""  # why sending currently fails
        self.failing_since_s = 0.0  # by trio's clock; 0 while sending works

    def failed(self, error: str) -> None:
        self.failures += 1
        self.error = error
        self.failing_since_s = self.failing_since_s or trio.current_time()

    def worked(self) -> None:
        self.error = ""
        self.failing_since_s = 0.0


class LogShipping:
    """Ships the logs of all tasks.

    `change_of` returns an event for a log's next change, or None if it has ended. `note` adds a message to a log.
    """

    def __init__(
        self,
        nursery: trio.Nursery,
        change_of: Callable[[str], trio.Event | None],
        note: Callable[[str, str], None],
    ) -> None:
        self.losses: dict[tuple[str, ...], Loss] = {}  # by `Receiver.service`, oldest first
        self._nursery = nursery
        self._change_of = change_of
        self._note = note
        self._shipments: dict[str, tuple[Shipment, trio.CancelScope]] = {}
        self._readers = trio.CapacityLimiter(READER_THREADS_MAX)
        self._http = trio.CapacityLimiter(HTTP_THREADS_MAX)

    @property
    def shipments(self) -> Sequence[Shipment]:
        return [shipment for shipment, _ in self._shipments.values()]

    def start_if_needed(self, task_id: str, folder: Path) -> None:
        """Starts shipping a log if it has a receiver and is not being shipped already."""
        if task_id in self._shipments or (receiver := log_receiver.load_saved(folder)) is None:
            return
        shipment = Shipment(receiver)
        scope = trio.CancelScope()
        self._shipments[task_id] = shipment, scope
        self._nursery.start_soon(self._run, task_id, folder, shipment, scope)

    def stop(self, task_id: str) -> None:
        """Stops shipping a log that is being removed, and records the loss."""
        if task_id in self._shipments:
            shipment, scope = self._shipments[task_id]
            self._record_loss(task_id, shipment, "the log was removed before its last lines were sent")
            scope.cancel()

    def _record_loss(self, task_id: str, shipment: Shipment, reason: str) -> None:
        log.warning("log of task %s: %s", task_id, reason)
        self.losses.pop(service := shipment.receiver.service, None)
        self.losses[service] = Loss(shipment.receiver, reason, trio.current_time())
        if len(self.losses) > LOSSES_MAX:
            del self.losses[next(iter(self.losses))]

    async def _run(self, task_id: str, folder: Path, shipment: Shipment, scope: trio.CancelScope) -> None:
        sender = sender_to(shipment.receiver, self._http)
        try:
            with scope:
                await self._ship(task_id, folder, shipment, sender)
        except* Exception as group:  # a failure in one task's log must not stop the other logs
            log.error("log of task %s is not sent any more: %s", task_id, group.exceptions[0])
            self._record_loss(task_id, shipment, "sending has stopped on an error")
        finally:
            self._shipments.pop(task_id, None)
            with trio.CancelScope(shield=True):
                await sender.close()

    async def _ship(self, task_id: str, folder: Path, shipment: Shipment, sender: Sender) -> None:
        progress = SendPosition(folder)
        while True:
            changed = self._change_of(task_id)  # get the event before reading, so that no change is missed
            lines, next_position = await trio.to_thread.run_sync(
                log_reader.read_batch, folder, progress.position, limiter=self._readers
            )
            if next_position == progress.position:
                if changed is None:
                    log_receiver.forget(folder)
                    return
                await changed.wait()
                await trio.sleep(GATHER_S)
                continue
            if log_reader.is_gap(folder, progress.position, next_position, bool(lines)):
                self._record_loss(task_id, shipment, "lines were rotated away before they were sent")
            for start in range(0, len(lines), LINES_MAX):
                await self._deliver(task_id, lines[start : start + LINES_MAX], shipment, sender)
            progress.move(next_position)

    async def _deliver(self, task_id: str, lines: Sequence[LogLine], shipment: Shipment, sender: Sender) -> None:
        """Sends the lines, retrying with backoff until they are delivered or rejected."""
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
        reported = False
        while True:
            try:
                with trio.fail_after(SEND_S_MAX):
                    await sender.send(lines)
            except Rejected as rejection:
                log.error("log of task %s: %s", task_id, rejection)
                self._record_loss(task_id, shipment, "the receiver has rejected lines")
                break
            except (OSError, trio.TooSlowError) as error:
                await sender.close()
                shipment.failed(str(error) or f"no answer within {SEND_S_MAX:.0f} s")
                if not reported and trio.current_time() - shipment.failing_since_s >= NOTE_AFTER_S:
                    reported = True
                    self._add_note(task_id, f"{_name(shipment)} takes nothing: {shipment.error}; lines wait here")
                await trio.sleep(backoff.next())
            else:
                if reported:
                    self._add_note(task_id, f"{_name(shipment)} takes lines again")
                break
        shipment.worked()

    def _add_note(self, task_id: str, message: str) -> None:
        log.warning("log of task %s: %s", task_id, message)
        self._note(task_id, message)


def _name(shipment: Shipment) -> str:
    return f"{shipment.receiver.driver} at {shipment.receiver.address}"
