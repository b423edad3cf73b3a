"""Which files a project is made of, where its folder is, and which variables they may use: all as Compose finds it."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from cli.boundary import without_tokens
from cli.compose.findings import Findings
from cli.compose.loading import read_variables
from cli.compose.paths import folder_of, joined, working_folder
from cli.compose.tree import Place

NAMES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
OVERRIDES = tuple(f"{stem}.override.{ending}" for stem in ("compose", "docker-compose") for ending in ("yml", "yaml"))
STANDARD_INPUT = "-"
_TRUE = frozenset({"1", "t", "T", "true", "True", "TRUE"})


@dataclass(frozen=True)
class Found:
    """`paths`: as they were given or found; none where there is no Compose file. `folder` is absolute."""

    paths: Sequence[str]
    folder: str
    variables: Mapping[str, str]


def find(
    paths: Sequence[str],
    environment: Mapping[str, str],
    env_files: Sequence[str],
    project_directory: str,
    findings: Findings,
) -> Found:
    """Files that are given come before COMPOSE_FILE, and that before the usual names, here or in a folder above. Raises
    OSError where a file of variables cannot be read."""
    here = working_folder(environment)
    if not env_files and environment.get("COMPOSE_ENV_FILES"):
        env_files = environment["COMPOSE_ENV_FILES"].split(",")
    variables = without_tokens(environment)

    def read(folder: str) -> None:
        """Adds what the env files say below what is known."""
        files = list(env_files)
        beside = joined(folder, ".env")
        if not files and environment.get("COMPOSE_DISABLE_ENV_FILE", "") not in _TRUE and Path(beside).is_file():
            files = [beside] if findings.may_read(beside, Place(".env", 0), ()) else []
        said: dict[str, str] = {}
        for each in files:
            path = joined(here, each)
            said |= read_variables(findings, path, path.removeprefix(here + "/"), variables, said)
        for name, value in said.items():
            variables.setdefault(name, value)

    folder = joined(here, project_directory) if project_directory else _folder_of(paths, here)
    findings.boundary.set_project(folder)
    read(folder)
    chosen = bool(paths or environment.get("COMPOSE_FILE"))  # by the person, not by the project's own files
    from_variable = not paths and bool(variables.get("COMPOSE_FILE"))
    if from_variable:
        separator = variables.get("COMPOSE_PATH_SEPARATOR") or os.pathsep
        paths = [joined(here, each) for each in variables["COMPOSE_FILE"].split(separator) if each]
    if not paths:
        paths = _usual(folder, findings)
    if not project_directory and (own := _folder_of(paths, here)) != folder:
        folder = own
        if chosen or not from_variable:
            findings.boundary.set_project(folder)
        read(folder)
    for each in () if chosen else paths:
        findings.may_read(each, Place(each.removeprefix(here + "/"), 0), ())
    return Found(paths, folder, variables)


def region_overrides(paths: Sequence[str], region: str, here: str, findings: Findings) -> list[str]:
    """NAME.REGION.yaml or .yml beside each NAME.yaml, in the order of `paths`."""
    given = [joined(here, each) for each in paths if each != STANDARD_INPUT]
    found: list[str] = []
    for path in map(Path, given if region else ()):
        endings = dict.fromkeys((path.suffix, ".yaml", ".yml"))
        beside = (path.with_name(f"{path.stem}.{region}{ending}") for ending in endings)
        names = [str(each) for each in beside if os.path.lexists(each)]
        for other in names[1:]:
            findings.warn(Place(other, 0), (), f"is not read: {Path(names[0]).name} is beside it")
        if names and names[0] not in (*given, *found):
            findings.may_read(names[0], Place(names[0].removeprefix(here + os.sep), 0), ())
            found.append(names[0])
    return found


def _folder_of(paths: Sequence[str], here: str) -> str:
    first = next((each for each in paths if each != STANDARD_INPUT), "")
    return folder_of(joined(here, first)) if first else here


def _usual(folder: str, findings: Findings) -> list[str]:
    while True:
        names = [name for name in NAMES if Path(folder, name).is_file()]
        if names:
            overrides = [name for name in OVERRIDES if Path(folder, name).is_file()]
            for each in (names, overrides):
                if len(each) > 1:
                    message = f"is not read: {each[0]} is beside it"
                    findings.warn(Place(joined(folder, each[1]), 0), (), message)
            return [joined(folder, each) for each in (*names[:1], *overrides[:1])]
        parent = folder_of(folder)
        if parent == folder:
            return []
        folder = parent
