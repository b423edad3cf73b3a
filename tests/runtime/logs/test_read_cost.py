"""Reading logs costs little before the requested period, and is bounded for a tenant however many readers it has."""

from __future__ import annotations

import contextlib
from pathlib import Path

import trio
import trio.testing

from runtime.logs.choice import LogChoice
from runtime.logs.files import LogFiles
from runtime.logs.format import LINE_BYTES_MAX, LineSplitter
from runtime.logs.lines import LogLines
from runtime.logs.read_pace import BURST_S, LINES_PER_READ, READS_PER_S_MAX, ReadPace
from runtime.logs.reader import BATCH_BYTES_MAX, LogReader
from tests.runtime.logs.numbered_lines import SECOND_NS, START_NS, names, read, records


def write(folder: Path, data: bytes) -> None:
    files = LogFiles(folder, 10 << 20, 2)
    files.append(data)
    files.close()


def unix_ms_of(line_number: int) -> int:
    return (START_NS + line_number * SECOND_NS) // 1_000_000


def test_a_follower_that_resumes_parses_no_earlier_line(tmp_path: Path) -> None:
    write(tmp_path, records(20_000))
    reader = LogReader(tmp_path, LogChoice(since_unix_ms=unix_ms_of(19_990)), follow=True)
    assert [line.text for lines in iter(reader.read, None) for line in lines] == names(19_990, 20_000)


def test_a_long_line_that_begins_before_the_period_is_left_out_whole(tmp_path: Path) -> None:
    splitter = LineSplitter("out")
    beginning = splitter.feed(b"x" * (BATCH_BYTES_MAX + LINE_BYTES_MAX), START_NS + 5 * SECOND_NS)
    end = splitter.feed(b"end\n", START_NS + 10 * SECOND_NS)
    write(tmp_path, records(5) + beginning + end + records(2, 11))
    assert read(tmp_path, since_unix_ms=unix_ms_of(8)) == names(11, 13)


def test_many_new_readers_of_a_tenant_parse_only_one_batch_beyond_its_budget(tmp_path: Path, monkeypatch) -> None:
    write(tmp_path, records(1_000))
    line_counts = []
    read_batch = LogReader.read

    def counted(reader: LogReader):
        lines = read_batch(reader)
        line_counts.append(len(lines or ()))
        return lines

    monkeypatch.setattr(LogReader, "read", counted)
    pace = ReadPace()

    async def read_a_line() -> None:
        with contextlib.suppress(StopAsyncIteration):
            await anext(LogLines(tmp_path, False, LogChoice(share="tenant red"), lambda: None, pace))

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(100):
                nursery.start_soon(read_a_line)
            await trio.testing.wait_all_tasks_blocked()
            while trio.to_thread.current_default_thread_limiter().borrowed_tokens:
                await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock())  # time stands still, so there is only the burst to spend
    budget_lines = BURST_S * READS_PER_S_MAX * LINES_PER_READ
    assert budget_lines / 2 < sum(line_counts) <= budget_lines + 1_000
