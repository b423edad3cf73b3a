"""A Compose project as Compose itself reads it: `load` gives the values in the one form that `docker compose config`
prints, and remembers which file and line said each."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path as FilePath
from typing import Any

from cli.boundary import Boundary
from cli.compose import consistency, finding, implied, yaml_tree
from cli.compose.findings import Findings
from cli.compose.keys import PROJECT
from cli.compose.loading import FILE_BYTES_MAX, File, Level, Loader
from cli.compose.paths import joined, working_folder
from cli.compose.tree import Node, Path, Place, nearest, paths_written, plain
from cli.compose.variables import VariableError, replaced
from cli.contexts import home_folder
from spec import encodings

STANDARD_INPUT = "standard input"
ALL_PROFILES = "*"
_NAME = re.compile(r"[a-z0-9][a-z0-9_-]*")


@dataclass(frozen=True)
class Choices:
    """What a person says beside the files."""

    name: str = ""  # of the project: wins over COMPOSE_PROJECT_NAME and the files
    profiles: Sequence[str] = ()  # in place of COMPOSE_PROFILES
    env_files: Sequence[str] = ()  # in place of `.env` in the project's folder
    project_directory: str = ""  # in place of the first file's folder
    keeps_variables: bool = False  # ${...} stays as it is written
    checks: bool = True  # that what the parts name is there
    keeps_problems: bool = False  # where there is something to read all the same: `refuse` raises them with others
    services: Sequence[str] = ()  # only these and what they depend on, whatever their profiles
    enabled: Sequence[str] = ()  # services whose profiles count as asked for
    readable: Sequence[str] = ()  # folders that the files may read besides the project's
    region: str = ""  # whose override files are read last


class NoComposeFile(Exception):
    """None was given, and none was found."""


@dataclass(frozen=True)
class Model:
    """`data` has a dollar sign where the app is to get one: only what is printed as a file needs `$$`."""

    name: str
    named: bool  # by somebody, rather than after its folder
    folder: str  # where relative paths begin
    files: Sequence[File]  # all that were read, those that others include or extend too
    environment: Mapping[str, str]  # what variables stand for: the shell's, and below it those of the env files
    profiles: frozenset[str]  # that were asked for
    hidden: Mapping[str, tuple[str, ...]]  # services left out, with the profiles that bring them
    warnings: Sequence[str]
    # What `environment: NAME` of a config or a secret stands for, by ("secrets", "password"). An included file may have
    # variables of its own.
    values: Mapping[Path, str]
    tree: Node
    findings: Findings

    @cached_property
    def data(self) -> dict[str, Any]:
        """Plain values, in the shape of `docker compose config --format json`. Keys that Compose does not know, and x-
        keys, are as they are written."""
        found = plain(self.tree)
        assert isinstance(found, dict)
        return found

    @cached_property
    def written(self) -> dict[Path, str]:
        """What the files say where `data` has the absolute path of a file or folder on this machine: "./conf"."""
        return dict(paths_written(self.tree))

    def place(self, path: Path) -> Place:
        """Where the value at `path` of `data` was said, or else the nearest part around it."""
        return nearest(self.tree, path).place

    def refuse(self, problems: Iterable[tuple[Path, str]]) -> None:
        """Raises ComposeRefused with all of `problems`, (path, sentence) each, where there are any."""
        for path, message in problems:
            self.findings.refuse(self.place(path), path, message)
        self.findings.raise_any()


def load(paths: Sequence[str | FilePath], environment: Mapping[str, str], choices: Choices | None = None) -> Model:
    """The project of the files at `paths`, each over those before it; "-" is standard input. Without any, those of
    COMPOSE_FILE, or the usual ones in this folder or above. Raises ComposeRefused with everything that is wrong,
    NoComposeFile, and OSError where a file that was named cannot be read."""
    choices = choices or Choices()
    findings = Findings(str(paths[0]) if paths else "", Boundary(environment, choices.readable))
    if [str(each) for each in paths].count(finding.STANDARD_INPUT) > 1:
        findings.refuse(Place(STANDARD_INPUT, 0), (), "it is given twice, and can be read once")
    found = finding.find(
        [str(each) for each in paths], environment, choices.env_files, choices.project_directory, findings
    )
    overrides = finding.region_overrides(found.paths, choices.region, working_folder(environment), findings)
    findings.raise_any()
    if not found.paths:
        raise NoComposeFile
    loader = _loader(working_folder(environment), environment, choices, findings)
    files = [file for each in (*found.paths, *overrides) if (file := _file(each, found, loader)) is not None]
    return _model(files, found, choices, loader)


def parse(
    text: str, file: str, folder: FilePath, variables: Mapping[str, str], choices: Choices | None = None
) -> Model:
    """As `load`, of the text of one file that is called `file`; its relative paths begin at `folder`, and `variables`
    are all that it may use."""
    choices = choices or Choices()
    findings = Findings(file, Boundary(variables, choices.readable))
    findings.boundary.set_project(str(folder))
    loader = _loader(str(folder), variables, choices, findings)
    files = []
    try:
        files.append(File(file, joined(str(folder), file), yaml_tree.documents(text, file)))
    except yaml_tree.YamlRefused as error:
        findings.refuse(error.place, (), str(error))
    return _model(files, finding.Found([file], str(folder), variables), choices, loader)


def _loader(here: str, environment: Mapping[str, str], choices: Choices, findings: Findings) -> Loader:
    home = environment.get("HOME") or str(home_folder())
    return Loader(findings, here, home, choices.keeps_variables)


def _model(files: Sequence[File], found: finding.Found, choices: Choices, loader: Loader) -> Model:
    findings = loader.findings
    findings.raise_any()
    name, named = _name(files, found, choices, findings)
    findings.raise_any()
    variables = {**found.variables, "COMPOSE_PROJECT_NAME": name}
    root = loader.project(files, Level(found.folder, variables))
    if root is None:
        findings.raise_any()
        findings.refuse(Place(files[0].name, 1), (), "the file is empty; it needs services")
    findings.raise_any()
    assert root is not None
    asked = _profiles(choices, variables)
    root = implied.completed(root, name)
    enabled = (each for key, each in root.entries("services").items() if key in choices.enabled)
    asked = asked.union(*(_names(each.get("profiles")) for each in enabled))
    hidden, tree = _tree(root, asked, choices, variables, findings)
    if not choices.keeps_problems:
        findings.raise_any()
    read = tuple({id(file): file for file in (*files, *loader.read)}.values())
    warnings, values = findings.warnings, loader.values
    return Model(name, named, found.folder, read, variables, asked, hidden, warnings, values, tree, findings)


def _file(path: str, found: finding.Found, loader: Loader) -> File | None:
    if path != finding.STANDARD_INPUT:
        return loader.file(joined(loader.here, path), loader.called(path))
    place = f"{found.folder}/{finding.STANDARD_INPUT}"
    try:
        text = encodings.decoded(sys.stdin.buffer.read(FILE_BYTES_MAX + 1), FILE_BYTES_MAX)
        return File(STANDARD_INPUT, place, yaml_tree.documents(text, STANDARD_INPUT))
    except encodings.NotText as error:
        loader.findings.refuse(Place(STANDARD_INPUT, error.line), (), str(error))
    except yaml_tree.YamlRefused as error:
        loader.findings.refuse(error.place, (), str(error))
    return None


def normalised(name: str) -> str:
    """A text as the name of a project; "" where nothing is left."""
    return re.sub(r"[^a-z0-9_-]", "", name.lower()).lstrip("_-")


def _name(files: Sequence[File], found: finding.Found, choices: Choices, findings: Findings) -> tuple[str, bool]:
    """The project's name, and whether somebody gave it one."""
    given = (("--name", choices.name), ("COMPOSE_PROJECT_NAME", found.variables.get("COMPOSE_PROJECT_NAME", "")))
    for source, name in given:
        if name:
            if not _NAME.fullmatch(name):
                rule = "lower-case letters, digits, - and _, beginning with a letter or digit"
                findings.refuse(Place(files[0].name, 0), (), f"{source} {name}: the name of a project is {rule}")
            return name, True
    said = None
    for file in files:
        for document in file.documents:
            each = document.root.get("name")
            said = each if each is not None and each.is_scalar and each.text else said
    if said is None:
        if name := normalised(FilePath(found.folder).name):
            return name, False
        message = "the folder's name makes no name for the project; use --name, or name: at the top"
        findings.refuse(Place(files[0].name, 0), (), message)
        return "", False
    try:
        name = said.text if choices.keeps_variables else replaced(said.text, found.variables, lambda variable: None)
    except VariableError as error:
        findings.refuse(said.place, ("name",), str(error))
        return "", False
    if not normalised(name):
        findings.refuse(said.place, ("name",), f"{said.text!r} makes no name for the project")
    return normalised(name), True


def _profiles(choices: Choices, variables: Mapping[str, str]) -> frozenset[str]:
    named = choices.profiles or variables.get("COMPOSE_PROFILES", "").split(",")
    return frozenset(each.strip() for each in named if each.strip())


def _tree(
    root: Node, asked: frozenset[str], choices: Choices, variables: Mapping[str, str], findings: Findings
) -> tuple[dict[str, tuple[str, ...]], Node]:
    """(the services that are left out, all the rest as Compose prints it)"""
    hidden: dict[str, tuple[str, ...]] = {}
    services: dict[str, Node] = {}
    for key, service in root.entries("services").items():
        profiles = service.get("profiles")
        named = tuple(str(each.value) for each in profiles.value) if profiles is not None else ()
        if named and ALL_PROFILES not in asked and not asked.intersection(named) and key not in choices.services:
            hidden[key] = named
        else:
            services[key] = service
    if choices.services:
        services = _selected(services, choices.services, root.place.file, findings)
    known = {each for service in root.entries("services").values() for each in _names(service.get("profiles"))}
    for profile in sorted(asked - known - {ALL_PROFILES}):
        findings.warn(Place(root.place.file, 0), (), f"no service has the profile {profile}")
    consistency.warn_of_unused_backups(root, findings)
    place = root.value["services"].place
    root = root.with_entries({"services": Node(services, place)})
    if choices.checks:
        consistency.check(root, hidden, findings)
    root = consistency.used_parts(root)
    if not choices.keeps_variables:
        services = {key: implied.resolved(each, key, variables, findings) for key, each in services.items()}
        root = root.with_entries({"services": Node(services, place)})
    shown = PROJECT.shown(root)
    assert shown is not None
    if "services" not in shown.value:
        shown = shown.with_entries({"services": Node({}, place)})
    return hidden, shown


def _selected(services: Mapping[str, Node], names: Sequence[str], file: str, findings: Findings) -> dict[str, Node]:
    """The services of `names` with all that they depend on."""
    found: dict[str, Node] = {}
    left = [*names]
    while left:
        name = left.pop()
        if name in services and name not in found:
            found[name] = services[name]
            left += services[name].entries("depends_on")
        elif name not in services and name in names:
            findings.refuse(Place(file, 0), (), f"there is no service {name}")
    return {name: each for name, each in services.items() if name in found}


def _names(profiles: Node | None) -> list[str]:
    return [str(each.value) for each in profiles.value] if profiles is not None else []
