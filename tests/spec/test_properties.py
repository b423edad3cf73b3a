"""Whatever stands in a file is read or refused, and the daemon refuses what the client does."""

from __future__ import annotations

import copy
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proto import control_pb2 as control
from spec.app import NETWORK, VOLUME, check_app, read_app
from spec.kinds import Amount, Duration, Integer, Size
from spec.problems import Diagnostics, KeyPath
from spec.service import SERVICE
from tests.spec.reading import cases
from tests.tiers import scaled

EXAMPLES = cases("examples.yaml")
SCALARS = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=True) | st.text(max_size=8)
WORDS = st.sampled_from(["", "-1", "0", "1", "x", "/", "/a", "a=b", "a:b", "1s", "5%", "service:", "service:db", "\0"])
VALUES = st.recursive(
    SCALARS | WORDS,
    lambda below: st.lists(below, max_size=3) | st.dictionaries(st.sampled_from("abc") | WORDS, below, max_size=3),
    max_leaves=5,
)


def places(value: Any, path: tuple[Any, ...] = ()) -> list[tuple[Any, ...]]:
    """Every path in a value that has one."""
    pairs = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    return [path, *(place for key, each in pairs for place in places(each, (*path, key)))]


PLACES = [place for place in places(EXAMPLES) if len(place) > 2]


@settings(max_examples=scaled(40, 100))
@given(st.lists(st.tuples(st.sampled_from(PLACES), VALUES), min_size=1, max_size=3))
def test_anything_is_read_or_refused(changes: list[tuple[tuple[Any, ...], Any]]) -> None:
    """A file that is right but for a few values never raises, and the daemon finds in its copy of the message what the
    client has found."""
    data = copy.deepcopy(EXAMPLES)
    for (*path, last), value in changes:
        holder = data
        try:
            for key in path:
                holder = holder[key]
            holder[last] = value
        except (KeyError, IndexError, TypeError):
            continue  # an earlier change took the place away
    app = read_app(data, Diagnostics(), {})
    assert check_app(control.AppSpec.FromString(app.SerializeToString())) == check_app(app)


AMOUNTS = {
    path: field.kind
    for table in (SERVICE, NETWORK, VOLUME)
    for path, field in table.rows()
    if type(field.kind) in (Integer, Duration, Size)
}


@pytest.mark.parametrize("path", AMOUNTS)
@settings(max_examples=20)
@given(st.integers(1, 1 << 40) | st.integers(1, 100) | st.integers(-5, -1))
def test_bounds_are_the_same_in_files_and_messages(path: str, number: int) -> None:
    kind: Amount = AMOUNTS[path]
    text = f"{number * kind.unit_ms}ms" if isinstance(kind, Duration) else str(number)
    try:
        read = kind.parse(text)
    except ValueError:
        read = None
    findings = Diagnostics()
    kind.check(number, KeyPath(findings))
    assert (read is None) == bool(findings.problems)
