"""Matches regular expressions against log lines as a terminal shows them, in linear time (RE2). Pure."""

from __future__ import annotations

import itertools
import re
from typing import Any

from proto.rules.regular_expressions import compile_re2

PATTERN_BYTES_MAX = 4096
PROGRAM_INSTRUCTIONS_MAX = 10_000  # in the worst case, RE2 runs every instruction for each byte of text
PROGRAM_BYTES_MAX = 2 << 20
MATCHES_MAX = 32  # in one line; finding all of them can take quadratic time

INVALID = "\x1a"  # stands for a byte that is not UTF-8, so that offsets stay the same
# Colours and other escape sequences (ECMA-48: CSI, OSC, character sets), and carriage returns.
_ESCAPE = rb"\x1b(?:\[[0-?]*+[ -/]*+[@-~]|\][^\x07\x1b\n]*+(?:\x07|\x1b\\)|[()][0-~])"
_ESCAPES = re.compile(_ESCAPE)
_HIDDEN = re.compile(_ESCAPE + rb"|\r")
_SURROGATES = re.compile("[\udc80-\udcff]")
_TOKEN = re.compile(
    r"""\\Q.*?(?:\\E|\Z) | \\[pPx]\{[^}]*\} | \\[pP]. | \\x.. | \\[0-7]{1,3} | \\.
    | \[\^?\]?(?:\[:\^?[a-z]+:\]|\\.|[^\]])*+\] | \{\d+,?\d*\} | \(\?P?<\w+> | .""",
    re.VERBOSE | re.DOTALL,
)


class LogPattern:
    """Holds a compiled pattern. It may be shared between threads."""

    def __init__(self, pattern: str, *, ignore_case: bool = False, fixed_string: bool = False) -> None:
        """Compiles the pattern. Raises ValueError, with a message for the user."""
        if _SURROGATES.search(pattern):
            raise ValueError("the pattern is not valid UTF-8; write . for any other byte")
        if len(pattern.encode()) > PATTERN_BYTES_MAX:
            raise ValueError(f"the pattern is longer than {PATTERN_BYTES_MAX} bytes")
        if "\n" in pattern:
            raise ValueError("a pattern matches within one line; write A|B for either of two")
        pattern = pattern.replace("\ufffd", INVALID)
        self.source = re.sub(r"[\\.+*?()|\[\]{}^$]", r"\\\g<0>", pattern) if fixed_string else pattern
        self.ignore_case = ignore_case
        self._regex = compile_regex(self.source, ignore_case)
        self.tokens: list[str] = _TOKEN.findall(self.source)  # escapes, classes, counts and single characters
        if r"\C" in self.tokens:
            raise ValueError(r"\C is not supported; write . for any character")
        if self._regex.programsize > PROGRAM_INSTRUCTIONS_MAX:
            raise ValueError("the pattern is too complex; use smaller counts in {}")

    def matches(self, text: bytes) -> bool:
        """Returns whether the pattern matches one line, given without its line ending."""
        return self._regex.search(visible(text)) is not None

    def spans(self, text: bytes) -> list[int] | None:
        """Returns the start and end offsets in `text` of the first non-empty matches, or None if nothing matches."""
        visible_text = visible(text)
        match_spans = [match.span() for match in itertools.islice(self._regex.finditer(visible_text), MATCHES_MAX)]
        if not match_spans:
            return None
        offsets = [offset for span in match_spans if span[0] < span[1] for offset in span]
        return offsets if len(visible_text) == len(text) else _offsets_in_raw_text(text, offsets)


def compile_regex(source: str, ignore_case: bool) -> Any:
    """Compiles a pattern for bytes that never matches a line ending. Raises ValueError."""
    try:
        return compile_re2(
            source.encode(),
            case_sensitive=not ignore_case,
            never_nl=True,
            never_capture=True,
            max_mem=PROGRAM_BYTES_MAX,
        )
    except ValueError as error:
        raise ValueError(f"not a regular expression in RE2 syntax: {error}") from None


def visible(text: bytes) -> bytes:
    """Returns the text that patterns are matched against. It accepts many lines at once."""
    return without_escapes(as_utf8(text))


def without_escapes(text: bytes) -> bytes:
    if b"\x1b" in text:
        text = _ESCAPES.sub(b"", text)
    return text.replace(b"\r", b"") if b"\r" in text else text


def as_utf8(text: bytes) -> bytes:
    """Replaces each byte that is not valid UTF-8, and keeps the length."""
    if not text.isascii():
        try:
            text.decode()
        except UnicodeDecodeError:
            return _SURROGATES.sub(INVALID, text.decode(errors="surrogateescape")).encode()
    return text


def _offsets_in_raw_text(text: bytes, offsets: list[int]) -> list[int]:
    """Maps alternating start and end offsets in the visible text to offsets in `text`."""
    hidden_matches = _HIDDEN.finditer(text)
    mapped_offsets = []
    shift = 0
    next_hidden = next(hidden_matches, None)
    for index, offset in enumerate(offsets):
        while next_hidden is not None and next_hidden.start() + index % 2 <= offset + shift:
            shift += next_hidden.end() - next_hidden.start()
            next_hidden = next(hidden_matches, None)
        mapped_offsets.append(offset + shift)
    return mapped_offsets
