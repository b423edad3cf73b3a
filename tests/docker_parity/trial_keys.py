"""Every case of cases.yaml on Debian's docker.io and on Fairway: ./run test tests/docker_parity/trial_keys.py"""

from __future__ import annotations

import pytest

from tests.compose_reference import program
from tests.docker_parity import sides
from tests.docker_parity.cases import ALWAYS, CASES, PLAIN, Case, compared, facts

pytestmark = pytest.mark.lab

Reports = tuple[dict[str, str], dict[str, str]]  # of Docker and of Fairway, by case


@pytest.fixture(scope="module")
def reports(tmp_path_factory: pytest.TempPathFactory) -> Reports:
    compose = program.find()
    assert compose is not None, program.MISSING
    folder = tmp_path_factory.mktemp("parity")
    sides.write_images(folder)
    sides.write_files(folder)
    return sides.on_docker(folder, compose), sides.on_fairway(folder)


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_the_process_sees_what_it_sees_in_docker(reports: Reports, case: Case) -> None:
    docker, fairway = (facts(side[case.name], case.only) for side in reports)
    assert case.name == PLAIN or docker != facts(reports[0][PLAIN], case.only), "the case shows nothing"
    lines = compared(docker, fairway)
    assert [line for line in lines if not any(known.covers(line) for known in (*case.differs, *ALWAYS))] == []
    assert [known for known in case.differs if not any(map(known.covers, lines))] == [], "it no longer differs"
