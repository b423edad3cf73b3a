"""Patterns see a log line as a terminal shows it."""

from __future__ import annotations

import pytest

from proto.rules.log_pattern import MATCHES_MAX, LogPattern


@pytest.mark.parametrize(
    ("pattern", "text", "marked"),
    [
        ("^ERROR: x$", b"\x1b[1;31mERROR\x1b[0m: x\r", [b"ERROR\x1b[0m: x"]),
        ("b", b"a\x1b[1mb\x1b[0mcb", [b"b", b"b"]),
        ("see here", b"see \x1b]8;;http://a/\x1b\\here\x1b]8;;\x07", [b"see \x1b]8;;http://a/\x1b\\here"]),
        ("(?i)ошибка", "é ОШИБКА".encode(), ["ОШИБКА".encode()]),
        ("caf. au", b"\xff caf\xe9 au lait", [b"caf\xe9 au"]),
        ("^", b"anything", []),
        ("a", b"a" * 1000, [b"a"] * MATCHES_MAX),
    ],
)
def test_matches_are_marked_in_the_line_as_it_was_written(pattern: str, text: bytes, marked: list[bytes]) -> None:
    spans = LogPattern(pattern).spans(text)
    assert spans is not None
    assert [text[start:end] for start, end in zip(spans[::2], spans[1::2], strict=True)] == marked


def test_a_fixed_string_has_no_special_characters() -> None:
    text = r"^a.b[1](c|d)*\E{2}$ +?"
    assert LogPattern(text, fixed_string=True).matches(text.encode())
    assert not LogPattern("a.b", fixed_string=True).matches(b"axb")


def test_a_pattern_that_would_backtrack_for_ever_ends() -> None:
    assert not LogPattern("^(a+)+$").matches(b"a" * 100_000 + b"!")


@pytest.mark.parametrize(
    ("pattern", "words"),
    [
        ("(a", "missing \\)"),
        ("(?<=a)b", "RE2 syntax"),
        (r"(a)\1", "RE2 syntax"),
        (r"a\C", "not supported"),
        ("a\nb", "one line"),
        ("a" * 5000, "longer"),
        (r"\pL{20}", "too complex"),
        ("\udcff", "UTF-8"),
    ],
)
def test_what_cannot_be_searched_is_refused(pattern: str, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        LogPattern(pattern)
