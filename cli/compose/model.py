"""Loads a project as Compose does.

`load` returns the values in the canonical form that `docker compose config` prints, with the file and line of each.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from pathlib import Path as FilePath
from typing import Any, BinaryIO

from cli.boundary import Boundary
from cli.compose import consistency, finding, implied, yaml_tree
from cli.compose.finding import FILE_BYTES_MAX
from cli.compose.findings import Findings
from cli.compose.keys import PROJECT
from cli.compose.loading import File, Level, Loader
from cli.compose.naming import project_name
from cli.compose.paths import join_path, working_folder
from cli.compose.tree import Node, Path, Place, nearest, paths_written, to_plain_values
from connection.contexts import home_folder
from spec import encodings

STANDARD_INPUT = "standard input"
COMMAND_LINE = "the command line"
ALL_PROFILES = "*"


@dataclass(frozen=True)
class Choices:
    """Holds the options for loading a project, mostly from the command line."""

    name: str = ""  # the project name; overrides COMPOSE_PROJECT_NAME and the files
    profiles: Sequence[str] = ()  # in place of COMPOSE_PROFILES
    env_files: Sequence[str] = ()  # in place of `.env` in the project's folder
    project_directory: str = ""  # in place of the first file's folder
    keeps_variables: bool = False  # leave ${...} uninterpolated
    checks: bool = True  # run the consistency checks
    keeps_problems: bool = False  # defer non-fatal errors, so that `Model.refuse` raises them with later ones
    services: Sequence[str] = ()  # load only these services and their dependencies, whatever their profiles
    enabled: Sequence[str] = ()  # services whose profiles are activated
    readable: Sequence[str] = ()  # folders that the files may read besides the project's
    region: str = ""  # the region whose override files are read last
    override: str = ""  # the text of a further file, made from options, which is read after all others


class NoComposeFile(Exception):
    """Signals that no Compose file was given or found."""


@dataclass(frozen=True)
class Model:
    """Holds a loaded project. Dollar signs in `data` are literal; they become `$$` only when printed as a file."""

    name: str
    named: bool  # named explicitly, rather than after its folder
    folder: str  # the base of relative paths
    files: Sequence[File]  # all files read, also through `include` and `extends`
    environment: Mapping[str, str]  # the variables; the shell's override those from env files
    profiles: frozenset[str]  # the active profiles
    hidden: Mapping[str, tuple[str, ...]]  # disabled services, with the profiles that enable them
    warnings: Sequence[str]
    # The values of configs and secrets with `environment: NAME`, keyed like ("secrets", "password"). They are stored
    # separately because an included file may have its own variables.
    values: Mapping[Path, str]
    tree: Node
    findings: Findings  # the errors and warnings so far

    @cached_property
    def data(self) -> dict[str, Any]:
        """Returns plain values in the form of `docker compose config --format json`.

        Unknown keys and x- keys are kept as written.
        """
        values = to_plain_values(self.tree)
        assert isinstance(values, dict)
        return values

    @cached_property
    def written(self) -> dict[Path, str]:
        """Returns the original spelling, such as "./conf", of each local path that `data` has in absolute form."""
        return dict(paths_written(self.tree))

    def place(self, path: Path) -> Place:
        """Returns the location of the value at `path`, or of its nearest existing parent."""
        return nearest(self.tree, path).place

    def refuse(self, problems: Iterable[tuple[Path, str]]) -> None:
        """Records `problems` as (path, message) pairs, then raises ComposeRefused if the project has any errors."""
        for path, message in problems:
            self.findings.refuse(self.place(path), path, message)
        self.findings.raise_any()


def load(paths: Sequence[str | FilePath], environment: Mapping[str, str], choices: Choices | None = None) -> Model:
    """Loads a project from `paths`. Later files override earlier ones, and "-" is standard input.

    Without paths, uses COMPOSE_FILE or the default names in this folder or a parent. Raises ComposeRefused with all
    errors, NoComposeFile, or OSError if a named file cannot be read.
    """
    choices = choices or Choices()
    findings = Findings(str(paths[0]) if paths else "", Boundary(environment, choices.readable))
    if [str(path) for path in paths].count(finding.STANDARD_INPUT) > 1:
        findings.refuse(Place(STANDARD_INPUT, 0), (), "it is given twice, and can be read once")
    found_files = finding.find(
        [str(path) for path in paths], environment, choices.env_files, choices.project_directory, findings
    )
    overrides = finding.region_overrides(found_files.paths, choices.region, working_folder(environment), findings)
    findings.raise_any()
    if not found_files.paths:
        raise NoComposeFile
    loader = _loader(working_folder(environment), environment, choices, findings)
    files = [
        file for path in (*found_files.paths, *overrides) if (file := _load_file(path, found_files, loader)) is not None
    ]
    if choices.override:
        files.append(
            File(
                COMMAND_LINE,
                f"{found_files.folder}/{COMMAND_LINE}",
                yaml_tree.documents(choices.override, COMMAND_LINE),
            )
        )
    return _model(files, found_files, choices, loader)


def parse(
    text: str, file: str, folder: FilePath, variables: Mapping[str, str], choices: Choices | None = None
) -> Model:
    """Loads a project from the text of one file named `file`.

    Relative paths are resolved against `folder`, and only `variables` are available for interpolation.
    """
    choices = choices or Choices()
    findings = Findings(file, Boundary(variables, choices.readable))
    findings.boundary.set_project(str(folder))
    loader = _loader(str(folder), variables, choices, findings)
    parsed = loader.parse(text, join_path(str(folder), file), file)
    return _model([parsed] if parsed else [], finding.FoundFiles([file], str(folder), variables), choices, loader)


def _loader(working_dir: str, environment: Mapping[str, str], choices: Choices, findings: Findings) -> Loader:
    home = environment.get("HOME") or str(home_folder())
    return Loader(findings, working_dir, home, choices.keeps_variables)


def _model(files: Sequence[File], found_files: finding.FoundFiles, choices: Choices, loader: Loader) -> Model:
    findings = loader.findings
    findings.raise_any()
    roots = [document.root for file in files for document in file.documents]
    name, named = project_name(files[0].name, roots, found_files, choices.name, findings, choices.keeps_variables)
    findings.raise_any()
    variables = {**found_files.variables, "COMPOSE_PROJECT_NAME": name}
    root = loader.project(files, Level(found_files.folder, variables))
    if root is None:
        findings.raise_any()
        findings.refuse(Place(files[0].name, 1), (), "the file is empty; it needs services")
    findings.raise_any()
    assert root is not None
    profiles = _profiles(choices, variables)
    root = implied.with_defaults(root, name, findings)
    enabled_services = (service for key, service in root.entries("services").items() if key in choices.enabled)
    profiles = profiles.union(*(_profile_names(service.get("profiles")) for service in enabled_services))
    disabled, tree = _canonical_tree(root, profiles, choices, variables, findings)
    if not choices.keeps_problems:
        findings.raise_any()
    all_files = tuple({id(file): file for file in (*files, *loader.read)}.values())
    warnings = findings.warnings
    values = loader.values
    return Model(
        name, named, found_files.folder, all_files, variables, profiles, disabled, warnings, values, tree, findings
    )


def _load_file(path: str, found_files: finding.FoundFiles, loader: Loader) -> File | None:
    if path != finding.STANDARD_INPUT:
        return loader.file(join_path(loader.here, path), loader.display_name(path))
    pseudo_path = f"{found_files.folder}/{finding.STANDARD_INPUT}"
    try:
        text = encodings.decoded(_content_of(sys.stdin.buffer), FILE_BYTES_MAX)
        return loader.parse(text, pseudo_path, STANDARD_INPUT)
    except encodings.NotText as error:
        loader.findings.refuse(Place(STANDARD_INPUT, error.line), (), str(error))
    return None


@lru_cache(maxsize=1)
def _content_of(stream: BinaryIO) -> bytes:
    """Reads a stream only once, since a command may load its project several times."""
    return stream.read(FILE_BYTES_MAX + 1)


def _profiles(choices: Choices, variables: Mapping[str, str]) -> frozenset[str]:
    names = choices.profiles or variables.get("COMPOSE_PROFILES", "").split(",")
    return frozenset(profile.strip() for profile in names if profile.strip())


def _canonical_tree(
    root: Node, active_profiles: frozenset[str], choices: Choices, variables: Mapping[str, str], findings: Findings
) -> tuple[dict[str, tuple[str, ...]], Node]:
    """Returns the disabled services with their profiles, and the rest of the project as Compose prints it."""
    disabled: dict[str, tuple[str, ...]] = {}
    services: dict[str, Node] = {}
    for key, service in root.entries("services").items():
        profiles = service.get("profiles")
        service_profiles = tuple(str(profile.value) for profile in profiles.value) if profiles is not None else ()
        if (
            service_profiles
            and ALL_PROFILES not in active_profiles
            and not active_profiles.intersection(service_profiles)
            and key not in choices.services
        ):
            disabled[key] = service_profiles
        else:
            services[key] = service
    if choices.services:
        services = _select_services(services, choices.services, root.place.file, findings)
    defined_profiles = {
        profile for service in root.entries("services").values() for profile in _profile_names(service.get("profiles"))
    }
    for profile in sorted(active_profiles - defined_profiles - {ALL_PROFILES}):
        findings.warn(Place(root.place.file, 0), (), f"no service has the profile {profile}")
    consistency.warn_of_unused_backups(root, findings)
    place = root.value["services"].place
    root = root.with_entries({"services": Node(services, place)})
    if choices.checks:
        consistency.check(root, disabled, findings)
    root = consistency.used_parts(root)
    if not choices.keeps_variables:
        services = {
            key: implied.resolve_environment(service, key, variables, findings) for key, service in services.items()
        }
        root = root.with_entries({"services": Node(services, place)})
    canonical_root = PROJECT.printed(root)
    assert canonical_root is not None
    if "services" not in canonical_root.value:
        canonical_root = canonical_root.with_entries({"services": Node({}, place)})
    return disabled, canonical_root


def _select_services(
    services: Mapping[str, Node], names: Sequence[str], file: str, findings: Findings
) -> dict[str, Node]:
    """Returns the named services and all their dependencies."""
    selected: dict[str, Node] = {}
    pending = [*names]
    while pending:
        name = pending.pop()
        if name in services and name not in selected:
            selected[name] = services[name]
            pending += services[name].entries("depends_on")
        elif name not in services and name in names:
            findings.refuse(Place(file, 0), (), f"there is no service {name}")
    return {name: service for name, service in services.items() if name in selected}


def _profile_names(profiles: Node | None) -> list[str]:
    return [str(profile.value) for profile in profiles.value] if profiles is not None else []
