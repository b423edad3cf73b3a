"""What the cluster has committed, as soon as any voter knows it, and what its daemons log."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterator

import trio

from daemon.leader.orchestration.controller import MISSED
from proto import objects_pb2 as objects
from proto.process import fault_boundary
from raft.recovery import INDEX_STEP
from raft.store import Store
from raft.watch import Change, ChangeBatch
from tests.simulated.world.injection import InjectedError
from tests.simulated.world.simulation import Process, Simulation, current_process

LOGGERS = ("daemon", "raft", "net", "storage", "runtime", "proto")


class History:
    """`on_commit` is called once for each revision, in order; with `resync` after a snapshot or a restore."""

    def __init__(self, simulation: Simulation) -> None:
        self.store = Store()
        self.on_commit: list[Callable[[Store, ChangeBatch], None]] = []
        self._simulation = simulation

    def follow(self, store: Store, process: Process) -> None:
        """Of a voter, for as long as its daemon lives."""
        batches, scope = store.watch(), trio.CancelScope()

        async def run() -> None:
            with scope:
                async for batch in batches:
                    if batch.revision > self.store.revision:
                        self._take(store, batch)

        self._simulation.start(run)
        process.at_exit(scope.cancel)

    def _take(self, source: Store, batch: ChangeBatch) -> None:
        if batch.resync or batch.revision - self.store.revision >= INDEX_STEP:  # a restore does not list what it drops
            self.store.take_over(source.tables(), (), source.revision)
        else:
            self.store.absorb(batch.changes, batch.revision)
        for change in batch.changes:
            if (after := self._words(change, change.after)) != self._words(change, change.before):
                self._simulation.note(
                    "store", f"{batch.revision}: {after or self._words(change, change.before) + ' is deleted'}"
                )
        for committed in self.on_commit:
            committed(self.store, batch)

    def _words(self, change: Change, stored: object) -> str:
        if stored is None:
            return ""
        words = f"{change.table} {stored.meta.name}"
        if isinstance(stored, objects.Task):
            node = self.store.get(objects.Node, stored.node_id)
            state = _short(objects.TaskState, stored.status.state) + (", ready" if stored.status.ready else "")
            wanted = _short(objects.DesiredState, stored.desired)
            place = node.meta.name if node is not None else "no host"
            return f"{words} ({change.id[:6]}, generation {stored.generation}) on {place}: {state}; desired {wanted}"
        if isinstance(stored, objects.Node):
            state = _short(objects.NodeState, stored.state), _short(objects.Availability, stored.availability)
            return f"{words}: {', '.join(state)}{', votes' if stored.voter else ''}"
        if isinstance(stored, objects.Service):
            return f"{words}: generation {stored.generation}, {stored.spec.replicas} replicas"
        if isinstance(stored, objects.Volume):
            return f"{words}: claim {stored.claim.number}"
        return change.table if change.table in ("tokens", "images") else words  # their names come from keys


def _short(kind: object, value: int) -> str:
    return kind.Name(value).split("_")[-1].lower()


def _is_contained(record: logging.LogRecord) -> bool:
    return record.name == fault_boundary.__name__ and isinstance(record.exc_info[1], InjectedError)


class _Log(logging.Handler):
    def __init__(self, simulation: Simulation, lines: list[tuple[float, str, str]]) -> None:
        super().__init__(logging.INFO)
        self._simulation, self._lines = simulation, lines

    def emit(self, record: logging.LogRecord) -> None:
        process, simulation = current_process(), self._simulation
        if simulation.ending:
            return
        who, message = process.name if process is not None else "", record.getMessage()
        self._lines.append((simulation.now_s, who, f"{record.levelname} {message}"))
        if record.exc_info and not _is_contained(record):
            simulation.fail(f"{who} logged an unexpected error: {message}", record.exc_info[1])
        elif message.startswith(MISSED):
            simulation.fail(f"{who}: {message}")


@contextlib.contextmanager
def logged(simulation: Simulation) -> Iterator[list[tuple[float, str, str]]]:
    """The daemons' log. It is no part of the trace, since it names paths and keys. A traceback in it is a problem."""
    lines: list[tuple[float, str, str]] = []
    handler = _Log(simulation, lines)
    with contextlib.ExitStack() as stack:
        for logger in map(logging.getLogger, LOGGERS):
            stack.callback(logger.setLevel, logger.level)
            stack.callback(setattr, logger, "propagate", logger.propagate)
            stack.callback(logger.removeHandler, handler)
            logger.setLevel(logging.INFO)
            logger.propagate = False
            logger.addHandler(handler)
        yield lines
