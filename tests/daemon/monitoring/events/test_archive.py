"""The file of events: its bounds, a full disk, and the arithmetic of gaps."""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from daemon.monitoring.events import archive as event_archive
from daemon.monitoring.events.archive import EventArchive
from daemon.monitoring.events.database import EventFile
from daemon.monitoring.events.filter import EventFilter, gaps, merge_spans, newest_overlap
from daemon.monitoring.events.log import EventLog
from proto import objects_pb2 as objects
from raft.store import Change, Store


def event(revision: int, tenant: str = "default") -> tuple[tuple[int, int], objects.Event]:
    fields = {"kind": "task", "tenant": tenant, "message": "x" * 200}
    return (revision, 0), objects.Event(revision=revision, unix_ms=revision, **fields)


def test_old_events_go_and_a_flood_costs_only_its_own_tenant(tmp_path: Path) -> None:
    file = EventFile(tmp_path / "events.sqlite")
    file.write([event(1, "blue"), event(2, "blue"), *map(event, range(3, 3000))], [(0, 2999)])
    file.prune(before_unix_ms=2, bytes_max=300_000)
    assert file.size_bytes()[0] <= 300_000
    first, *flood = (place[0] for place, _ in file.read(EventFilter(), None, 5000, False))
    assert (first, flood) == (2, list(range(flood[0], 3000)))
    assert len(flood) > 100
    span, events = file.read_span((0, 2990), 10)
    assert (span, len(events)) == ((2979, 2990), 11)
    file.close()


def test_spans_agree_with_sets() -> None:
    def members(spans: list[tuple[int, int]]) -> set[int]:
        return {each for after, until in spans for each in range(after + 1, until + 1)}

    draw = random.Random(1).randrange
    for _ in range(300):
        some, others = (merge_spans((draw(30), draw(30)) for _ in range(draw(5))) for _ in range(2))
        assert members(gaps(some, 20)) == set(range(1, 21)) - members(some)
        both, found = members(some) & members(others), newest_overlap(some, others)
        assert (found is None and not both) or (found[1] == max(both) and members([found]) <= both)


def test_events_wait_in_memory_while_the_disk_is_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def at_once(work, *arguments):
        return work(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", at_once)
    monkeypatch.setattr(event_archive, "UNWRITTEN_MAX", 300)
    store = Store()
    archive = EventArchive(store, EventLog(), tmp_path, os.statvfs)

    async def create(count: int) -> list[int]:
        for revision in range(store.revision + 1, store.revision + count + 1):
            app = objects.App(meta=objects.Meta(id=str(revision), name=f"app-{revision}"))
            store.absorb([Change("apps", app.meta.id, None, app, unix_ms=1)], revision)
        await trio.sleep(2 * event_archive.RETRY_S)
        return [each.revision for _, each in (await archive.read(EventFilter(), None, 1000))[0]]

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(archive.follow)
            nursery.start_soon(archive.write)
            await create(5)
            archive._file._database.execute("pragma max_page_count = 1")
            assert await create(295) == list(range(1, 301))
            assert await create(100) == [*range(1, 6), *range(101, 401)]
            assert await archive.gaps() == [(5, 100)]
            archive._file._database.execute("pragma max_page_count = 100000")
            await create(1)
            assert archive._file.covered() == [(0, 5), (101, 401)]
            nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0))
