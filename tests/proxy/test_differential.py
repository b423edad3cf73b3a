"""Generated requests and answers are the same directly, through a route and through the mesh.

`./run test all -s tests/proxy/test_differential.py` plays 10,000. CASES=FIRST..LAST chooses others.
"""

from __future__ import annotations

import os
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.proxy.differential.cases import generate
from tests.proxy.differential.changes import differences, limit_met
from tests.proxy.differential.ends import play
from tests.proxy.differential.ways import DIRECT, MESH, ROUTE, TRANSPARENT, connect, deployed
from tests.tiers import scaled

pytestmark = pytest.mark.root

CLIENTS = 8


def test_only_documented_changes(lone):
    first, last = map(int, os.environ.get("CASES", scaled("0..119", "0..9999")).split(".."))

    def compare(number):
        case = generate(number)
        direct = play(case, connect(lone, DIRECT, case))
        assert not direct.error and direct.answer.body == case.answer.body, f"case {number} fails without a proxy"
        assert [each.body for each in direct.requests] == [case.request.body]
        return [
            (f"{way}: {limit_met(case, way) or 'whole'}", [f"case {number}, {way}: {each}" for each in found])
            for way in (ROUTE, MESH, TRANSPARENT)
            for found in [differences(case, way, direct, play(case, connect(lone, way, case)))]
        ]

    with deployed(lone), ThreadPoolExecutor(CLIENTS) as pool:
        results = [each for ways in pool.map(compare, range(first, last + 1)) for each in ways]
    problems = [each for _, found in results for each in found]
    counts = sorted(Counter(kind for kind, _ in results).items())
    print(
        f"\n{last + 1 - first} cases, {len(problems)} differences", *(f"{n:6} {kind}" for kind, n in counts), sep="\n"
    )
    assert not problems, "\n".join(problems[:60])
