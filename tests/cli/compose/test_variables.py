"""Variables in Compose values, and files of them: what holds of any text."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cli.compose import env_file
from cli.compose.variables import VariableError, interpolate

VARIABLES = {"A": "a", "E": "", "LONG_1": "x"}


def quiet(name: str) -> None:
    """Of a variable that is not set."""


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("plain", "plain"),
        ("$A-$LONG_1.", "a-x."),
        ("${A}b", "ab"),
        ("$$A $${A}", "$A ${A}"),
        ("${U:-d}${E:-d}${A:-d}", "dda"),
        ("${U-d}${E-d}", "d"),
        ("${A:?no}${E?no}", "a"),
        ("${A:+r}${E:+r}${U:+r}", "r"),
        ("${U:-${E:-deep}}", "deep"),
        ("grep a$ x", "grep a$ x"),
        ("$2a$14$x", "$2a$14"),
    ],
)
def test_forms(text: str, expected: str) -> None:
    assert interpolate(text, VARIABLES, quiet) == expected


@given(st.text())
def test_doubled_dollars_keep_any_text(text: str) -> None:
    assert interpolate(text.replace("$", "$$"), {}, quiet) == text


@given(st.text(alphabet="a${}:-?+A", max_size=40))
def test_any_text_gives_a_text_or_one_kind_of_error(text: str) -> None:
    try:
        interpolate(text, {"A": "v", "a": "w"}, quiet)
    except VariableError:
        return


@given(st.from_regex(r"[A-Za-z_][A-Za-z0-9_]{0,9}", fullmatch=True), st.text())
def test_values_are_not_replaced_again(name: str, value: str) -> None:
    assert interpolate(f"<${{{name}}}>", {name: value}, quiet) == f"<{value}>"


@given(st.text(alphabet="ab =\"'#\n$\\", max_size=60))
def test_any_file_gives_values_or_one_kind_of_error(tmp_path_factory: pytest.TempPathFactory, text: str) -> None:
    path = tmp_path_factory.getbasetemp() / "any.env"
    path.write_text(text)
    try:
        env_file.read(path, {}, {}, lambda name, line: None)
    except env_file.EnvFileError:
        return
