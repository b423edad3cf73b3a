"""The worst texts that fit the limits cost the daemon little CPU time and memory."""

from __future__ import annotations

import pytest

from proto import objects_pb2 as objects
from spec.secret_variables import variable_from
from tests.cost import capped


@pytest.mark.parametrize(("end", "value"), [(" ", "a/b"), ("", "a%2Fb")])
def test_a_secret_after_many_schemes(end: str, value: str) -> None:
    prefix = "://" * 40_000 + end
    with capped("the variable"):
        assert variable_from(objects.FileMount(prefix=prefix), b"a/b") == prefix + value
