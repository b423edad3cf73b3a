"""Finds the tags of a repository that are later versions of a tag. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

_TAG = re.compile(r"([A-Za-z_-]*)(\d+(?:\.\d+)*)(-.*)?", re.ASCII)
# a build suffix that differs with each version: -ls42, -r3, or a commit hash
_BUILD = re.compile(r"-(?:(ls|r)\d+|(?=\d*[a-f])[0-9a-f]{7,40})$")
DIGITS_MORE_MAX = 1  # extra digits in the major version; with more, the tag is taken for a date or a build number


def newer_tags(tag: str, tags: Iterable[str]) -> tuple[str, str]:
    """Returns the highest later tag with the same major version, and the highest with a later major version.

    Each is empty if there is none.

    Only tags of the same shape count: 16.2-alpine is followed by 16.3-alpine, and not by 17, 16.3.1 or 17.0-rc1.
    """
    if (parsed := _parse_tag(tag)) is None:
        return "", ""
    shape, version = parsed
    digits_max = len(str(version[0])) + DIGITS_MORE_MAX
    later = sorted(
        (candidate[1], candidate_tag)
        for candidate_tag in tags
        if (candidate := _parse_tag(candidate_tag))
        and candidate[0] == shape
        and candidate[1] > version
        and len(str(candidate[1][0])) <= digits_max
    )
    same_major = [candidate_tag for numbers, candidate_tag in later if numbers[0] == version[0]]
    return same_major[-1] if same_major else "", later[-1][1] if len(later) > len(same_major) else ""


def _parse_tag(tag: str) -> tuple[tuple[str, int, str], tuple[int, ...]] | None:
    """Returns a tag's shape and its version numbers, or None if it is not a version."""
    if (match := _TAG.fullmatch(tag)) is None:
        return None
    numbers = tuple(map(int, match[2].split(".")))
    return (match[1], len(numbers), _BUILD.sub(r"-\1#", match[3] or "")), numbers
