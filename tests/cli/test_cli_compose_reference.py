"""Compose files mean what they mean to docker-compose. `python -m tests.compose_reference --help` does more of it."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.compose_reference import damaging, generating, program
from tests.compose_reference.comparing import Reading, differences, read_by_fairway, read_by_program
from tests.compose_reference.project import CASES, of_case
from tests.tiers import scaled

GENERATED = scaled(50, 150)
SEED = 1
DAMAGED = 100


@pytest.fixture(scope="module")
def docker_compose() -> Path:
    found = program.find()
    if found is None or not program.is_reference(found):
        pytest.skip(f"compared with recorded results only: {program.MISSING}")
    return found


@pytest.mark.parametrize("path", sorted(CASES.glob("*.txt")), ids=lambda path: path.stem)
def test_a_file_is_read_as_docker_compose_once_read_it(path: Path, tmp_path: Path) -> None:
    project, expected, refused = of_case(path)
    theirs = Reading(json.loads(expected)) if expected else Reading(refused=refused)
    assert differences(read_by_fairway(project, project.write(tmp_path)), theirs) == []


def test_a_mistake_ends_with_a_message(tmp_path: Path) -> None:
    for seed in range(DAMAGED):
        project = damaging.project(seed)
        read_by_fairway(project, project.write(tmp_path))  # raises nothing


@pytest.mark.root
def test_what_is_recorded_is_what_docker_compose_says(docker_compose: Path, tmp_path: Path) -> None:
    for path in sorted(CASES.glob("*.txt")):
        project, expected, refused = of_case(path)
        said = read_by_program(project, project.write(tmp_path), docker_compose)
        assert (said.data, bool(said.refused)) == (json.loads(expected) if expected else None, bool(refused)), path.name


@pytest.mark.root
def test_generated_files_are_read_alike(docker_compose: Path, tmp_path: Path) -> None:
    projects = [generating.project(seed) for seed in range(SEED, SEED + GENERATED)]
    folders = [project.write(tmp_path) for project in projects]
    with ThreadPoolExecutor(2) as pool:
        theirs = pool.map(lambda project, folder: read_by_program(project, folder, docker_compose), projects, folders)
        for project, folder, said in zip(projects, folders, theirs, strict=True):
            assert differences(read_by_fairway(project, folder), said) == [], project.name
