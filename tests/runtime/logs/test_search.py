"""A search of log files finds what reading every line and matching it would find."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Sequence
from pathlib import Path

import pytest

from proto.host_pb2 import LogLine, LogSearch
from proto.rules import log_search
from runtime.logs import archive, files, reader
from runtime.logs import format as log_format
from runtime.logs.choice import ALL, LogChoice
from runtime.logs.finder import finder_of
from runtime.logs.format import LINE_BYTES_MAX, LineSplitter
from runtime.logs.scan import Scan
from tests.tiers import scaled

MS = 1_000_000
BEGIN_MS = 1_700_000_000_000  # 2023-11-14T22:13:20Z
WORDS = [
    *(b"error", b"ERROR", b"out", b"2023", b"a.b", b"a\xffb", b"", b" ", b"x" * 900, b"\r", b"Z err ", b"timeout"),
    *("Größe".encode(), b"\x1b[31mer\x1b[0mror", b"\x1b[1m", b'{"level": "error"}', b'{"level": "\\u0065rror"}'),
]
PATTERNS = [
    *("error", "^error", "error$", r"\Aerror\z", "^$", "out", "2023", r"^\d", "a.b", "a\ufffdb", "GRÖßE", r"\bout\b"),
    *("(^|x)out", "x*", "errors?", r"r\s", "[^x]error", "(?i)Error|Timeout", r"\Qa.b", "time(out|r)", "[]^]|Z", "^ "),
    *("needle", "^fairway: lost", "(?s)out.err", "Z out", r"error{0}\d"),
]


def write(folder: Path, writes: Sequence[tuple[str, bytes]], *, compress: bool = False) -> None:
    log = files.LogFiles(folder, 100_000, 1000)
    splitters = {stream: LineSplitter(stream) for stream in ("out", "err")}
    for index, (stream, data) in enumerate(writes):
        unix_ns = (BEGIN_MS + index // 2) * MS
        log.append(
            log_format.note(data.decode(), unix_ns) if stream == "note" else splitters[stream].feed(data, unix_ns)
        )
    log.close()
    if compress:
        files.archive(folder, lambda: None)


def drain(scan: Scan) -> list[list[LogLine]]:
    groups = []
    while True:
        step = scan.step()
        groups += step.groups
        if step.at_end:
            return groups


def search(folder: Path, asked: LogSearch, choice: LogChoice = ALL) -> list[LogLine]:
    """In the order of the log."""
    with contextlib.closing(Scan(folder, choice, finder_of(asked, follow=False), False)) as scan:
        groups = drain(scan) + scan.rest()
    return [line for group in (groups[::-1] if asked.newest_first else groups) for line in group]


def by_reading(folder: Path, asked: LogSearch, choice: LogChoice) -> list[LogLine]:
    checked = log_search.compile_search(asked, follow=False)
    read = reader.LogReader(folder, ALL if asked.pattern else choice, False)
    lines = [line for batch in iter(read.read, None) for line in batch] + read.rest()
    lines = list(filter(choice.has, lines))
    pattern = checked.pattern
    hits = [
        i
        for i, line in enumerate(lines)
        if checked.has_fields(line.text) and (not pattern or pattern.matches(line.text) != asked.invert)
    ]
    if pattern and choice.tail_lines >= 0:
        hits = hits[max(0, len(hits) - choice.tail_lines) :]
    near = {i + step for i in hits for step in range(-asked.context_lines, asked.context_lines + 1)}
    near &= set(range(len(lines)))
    for i in near:
        lines[i].context = i not in hits
        lines[i].begins_group = bool(asked.context_lines) and i - 1 not in near
        if pattern and i in hits:
            lines[i].matches.extend(pattern.spans(lines[i].text) or ())
    return [lines[i] for i in sorted(near)]


def random_writes(chance: random.Random) -> list[tuple[str, bytes]]:
    writes = []
    words = chance.sample(WORDS, 8) + [b"x" * 900] * 3
    for _ in range(250):
        stream = chance.choice(["out", "out", "err"])
        other = "err" if stream == "out" else "out"
        if chance.random() < 0.015:  # the hit lies across two records, with the other stream between them
            writes.append((stream, b"y" * (LINE_BYTES_MAX * chance.randint(1, 4) - 3) + b"need"))
            writes += [(other, b"between\n"), (stream, b"le\n")]
        elif chance.random() < 0.01:
            writes.append(("note", b"lost some"))
        else:
            writes.append((stream, b"".join(chance.choices(words, k=chance.randint(0, 3))) + b"\n"))
    return writes


@pytest.mark.parametrize("seed", range(scaled(4, 200)))
def test_search_agrees_with_reading_every_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    chance = random.Random(seed)
    monkeypatch.setattr(reader, "BATCH_BYTES_MAX", chance.randint(17_000, 40_000))
    monkeypatch.setattr(archive, "MEMBER_BYTES_MAX", 17_000)
    write(tmp_path, random_writes(chance), compress=seed % 2 == 0)
    for pattern in [*PATTERNS, "", "", ""]:
        asked = LogSearch(pattern=pattern, ignore_case=chance.random() < 0.4)
        if pattern:
            asked.context_lines, asked.newest_first = chance.choice([0, 0, 1, 3, 40]), chance.random() < 0.5
            asked.invert = chance.random() < 0.15
        if not pattern or chance.random() < 0.1:
            asked.where.append(chance.choice(["level=error", "level!=error"]))
        choice = LogChoice(
            chance.choice([-1, -1, 0, 1, 5, 1000]),
            chance.choice([0, 0, BEGIN_MS + 40]),
            chance.choice([0, 0, BEGIN_MS + 90]),
            chance.choice(["", "", "stdout", "stderr"]),
        )
        assert search(tmp_path, asked, choice) == by_reading(tmp_path, asked, choice), (asked, choice)


@pytest.mark.parametrize("pattern", ["2023", "22:13", "out", "Z ", r"\d", r"^\S+Z", "^ ", r"\+", "31m", r"a\sb"])
def test_timestamps_framing_and_colour_codes_are_no_hits(tmp_path: Path, pattern: str) -> None:
    write(tmp_path, [("out", b"\x1b[31ma\nb\n" * 20 + b"y" * 40_000 + b"\n")])
    assert search(tmp_path, LogSearch(pattern=pattern, newest_first=True)) == []


@pytest.mark.parametrize(
    ("where", "text"),
    [
        ("n=500", b'{"n": 500}'),
        ("n=0", b'{"n": -0}'),
        ("n=100.0", b'{"n": 1e2}'),
        ("n=1e-07", b'{"n": 0.0000001}'),
        ("n=Infinity", b'{"n": 1e999}'),
        ("p=a/b", b'{"p": "a\\/b"}'),
        ("p=ä", b'{"p": "\\u00e4"}'),
        ("p=", b"plain"),
        ("p=[1, 2]", b'{"p":[1,2]}'),
    ],
)
def test_a_field_is_found_however_json_writes_its_value(tmp_path: Path, where: str, text: bytes) -> None:
    write(tmp_path, [("out", text + b"\n")])
    assert [line.text for line in search(tmp_path, LogSearch(where=[where]))] == [text]


def test_following_goes_on_with_context_and_with_a_line_that_had_not_ended(tmp_path: Path) -> None:
    log, out = files.LogFiles(tmp_path, 20_000, 10), LineSplitter("out")
    log.append(out.feed(b"hit 1\na\nb\nhit 2\n" + b"y" * (LINE_BYTES_MAX - 1) + b"hi", BEGIN_MS * MS))
    finder = finder_of(LogSearch(pattern="hit", context_lines=1), follow=True)
    with contextlib.closing(Scan(tmp_path, LogChoice(tail_lines=1), finder, True)) as scan:
        assert [line.text for (line,) in drain(scan)] == [b"b", b"hit 2"]
        log.append(out.feed(b"t 3\nc\nd\n" + b"z" * 9000 + b"\ne\nhit 4\n", (BEGIN_MS + 1) * MS))
        assert [line.text[-5:] for (line,) in drain(scan)] == [b"hit 3", b"c", b"e", b"hit 4"]
    log.close()


def test_a_damaged_archive_is_an_error_and_a_torn_record_is_none(tmp_path: Path) -> None:
    write(tmp_path, [("out", b"hit\n" * 2000)] * 2, compress=True)
    with files.path_of(tmp_path, 2).open("ab") as file:
        file.write(b"\0" * 300_000 + b"hit")
    assert len(search(tmp_path, LogSearch(pattern="hit", newest_first=True))) == 4000
    packed = files.archive_of(tmp_path, 1)
    packed.write_bytes(packed.read_bytes()[:-40])
    with pytest.raises(OSError, match="damaged"):
        search(tmp_path, LogSearch(pattern="hit", newest_first=True))
