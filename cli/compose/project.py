"""Converts a Compose project into an app for the cluster, reporting all errors at once.

model.py implements the Compose language, and `spec/` defines what each key means on a cluster.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from cli.compose import model
from cli.compose.local_mounts import collect, remove_unmounted_volumes
from cli.compose.model import Choices, Model
from cli.compose.problems import ComposeRefused
from cli.compose.routes.importing import with_routes
from cli.compose.tree import all_nodes, format_key_path, nearest
from cli.shipping.modes import LocalMount
from cli.shipping.mounts import LocalProject
from proto import control_pb2
from spec.app import check_app, read_app, service_count_problem
from spec.problems import Diagnostics, Problem

__all__ = ["Choices", "Project", "load", "parse", "validate"]
PLACES_SHOWN = 3  # how many further keys a repeated warning lists


@dataclass(frozen=True)
class Project:
    """Holds a deployable project and the warnings for its author."""

    spec: control_pb2.AppSpec
    warnings: list[str]
    mounts: list[LocalMount]  # mounts of local paths, which cli/shipping resolves in `spec`
    model: Model

    @property
    def folder(self) -> Path:
        """Returns the base folder of relative paths."""
        return Path(self.model.folder)

    @property
    def local(self) -> LocalProject:
        return LocalProject(self.spec, self.mounts, self.folder, self.model.findings.boundary)

    @property
    def named(self) -> bool:
        """Returns whether the project was named explicitly, rather than after its folder."""
        return self.model.named


def load(
    paths: Sequence[str | Path],
    environment: Mapping[str, str],
    choices: Choices | None = None,
    *,
    picks_ports: bool = False,
) -> Project:
    """Loads the files with `model.load` and converts them into an app. Raises ComposeRefused with every problem."""
    compose_model = model.load(paths, environment, replace(choices or Choices(), keeps_problems=True))
    return _project(compose_model, picks_ports=picks_ports)


def parse(text: str, file: str, folder: Path, variables: Mapping[str, str], choices: Choices | None = None) -> Project:
    """Loads a project from the text of one file. `folder` is the base of relative paths and the default app name."""
    choices = replace(choices or Choices(), keeps_problems=True)
    return _project(model.parse(text, file, folder, variables, choices))


def validate(compose_model: Model) -> tuple[list[str], bool]:
    """Returns the error lines that a deploy would print, and whether it would fail on every machine."""
    diagnostics = _new_diagnostics(compose_model)
    try:
        _project(compose_model, diagnostics)
    except ComposeRefused as refusal:
        is_local = [_may_be_local(compose_model, diagnostics, problem) for problem in diagnostics.problems]
        return str(refusal).splitlines(), not (is_local and all(is_local))
    return [], False


def _may_be_local(compose_model: Model, diagnostics: Diagnostics, problem: Problem) -> bool:
    """Returns whether the problem may come from a file or variable that only this machine lacks."""
    if problem.path in diagnostics.unknown_keys:
        return False
    nodes = all_nodes(nearest(compose_model.tree, problem.path))
    return problem.path in diagnostics.missing_here or any(
        node.place in compose_model.findings.unset_variable_places for node in nodes
    )


def _new_diagnostics(compose_model: Model) -> Diagnostics:
    return Diagnostics(read_file=partial(_read_file, compose_model), variables=compose_model.environment)


def _project(compose_model: Model, diagnostics: Diagnostics | None = None, *, picks_ports: bool = False) -> Project:
    if too_many := service_count_problem(len(compose_model.tree.entries("services"))):
        compose_model.refuse([(("services",), too_many)])  # at once, since each costs time
    compose_model = with_routes(compose_model)
    diagnostics = diagnostics or _new_diagnostics(compose_model)
    diagnostics.picks_ports = picks_ports
    app = read_app(compose_model.data, diagnostics, compose_model.values)
    mounts = list(collect(app, compose_model, diagnostics))
    if not diagnostics.problems:  # else a mount may be missing only because it could not be read
        remove_unmounted_volumes(app, mounts, compose_model, diagnostics)
    for name, network in app.networks.items():
        if network.ipv6_wanted_line:  # the line of `enable_ipv6`, which a cluster without IPv6 names in its error
            network.ipv6_wanted_line = compose_model.place(("networks", name, "enable_ipv6")).line
    if compose_model.hidden and not app.services:  # every service is disabled by its profiles
        names = ", ".join(sorted({profile for profiles in compose_model.hidden.values() for profile in profiles}))
        compose_model.refuse([(("services",), f"has profiles on every service; choose one with --profile: {names}")])
    problems = diagnostics.problems
    if not compose_model.findings.refused:  # otherwise the checks would complain about parts that failed to load
        problem_paths = [problem.path for problem in problems]
        app_warnings: list[Problem] = []
        # `written` translates a problem's path in the AppSpec message into its path in the file.
        app_problems = map(diagnostics.written, check_app(app, app_warnings))
        diagnostics.warnings += [
            warning for warning in map(diagnostics.written, app_warnings) if warning not in diagnostics.warnings
        ]
        problems += [
            problem for problem in app_problems if not any(_paths_overlap(problem.path, path) for path in problem_paths)
        ]
    compose_model.refuse((problem.path, problem.message) for problem in problems)
    warnings = [*compose_model.warnings, *_warnings(compose_model, diagnostics.warnings)]
    return Project(app, warnings, mounts, compose_model)


def _paths_overlap(first: tuple[str | int, ...], second: tuple[str | int, ...]) -> bool:
    """Returns whether either path contains the other, so that an invalid value is not reported twice."""
    shorter = min(len(first), len(second))
    return first[:shorter] == second[:shorter]


def _read_file(compose_model: Model, path: str, bytes_max: int) -> bytes:
    """Reads the file of a secret, config or seccomp profile, if the project is allowed to."""
    keys = (
        (kind, name, "file")
        for kind in ("secrets", "configs")
        for name, definition in (compose_model.data.get(kind) or {}).items()
        if isinstance(definition, dict) and definition.get("file") == path
    )
    key = next(keys, ("services",))
    compose_model.findings.boundary.check(
        Path(compose_model.folder, path), compose_model.findings.key(compose_model.place(key), key)
    )
    with Path(compose_model.folder, path).open("rb") as file:
        return file.read(bytes_max)


def _warnings(compose_model: Model, problems: Iterable[Problem]) -> Iterator[str]:
    """Yields one line per distinct warning, with its first location and the other keys it applies to."""
    paths_by_message: dict[str, list[tuple[str | int, ...]]] = {}
    for problem in problems:
        paths_by_message.setdefault(problem.message, []).append(problem.path)
    for message, (first, *others) in paths_by_message.items():
        more_text = f" and {len(others) - PLACES_SHOWN} more" if len(others) > PLACES_SHOWN else ""
        also_text = (
            f" (also {', '.join(format_key_path(path) for path in others[:PLACES_SHOWN])}{more_text})" if others else ""
        )
        yield compose_model.findings.line(compose_model.place(first), first, message + also_text)
