"""Converts a Compose project into an app for the cluster, reporting all errors at once.

model.py implements the Compose language, and `spec/` defines what each key means on a cluster.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from cli.compose import model
from cli.compose.local_mounts import collect, settle_schedules
from cli.compose.model import Choices, Model
from cli.compose.problems import ComposeRefused
from cli.compose.routes.importing import with_routes
from cli.compose.tree import all_nodes, format_key_path, nearest
from cli.shipping.mounts import LocalMount
from proto import control_pb2
from spec.app import check_app, read_app
from spec.problems import Diagnostics, Problem

__all__ = ["Choices", "Project", "load", "parse", "validate"]
PLACES_SHOWN = 3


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
    def named(self) -> bool:
        """Returns whether the project was named explicitly, rather than after its folder."""
        return self.model.named


def load(paths: Sequence[str | Path], environment: Mapping[str, str], choices: Choices | None = None) -> Project:
    """Loads the files with `model.load` and converts them into an app. Raises ComposeRefused with every problem."""
    return _project(model.load(paths, environment, replace(choices or Choices(), keeps_problems=True)))


def parse(text: str, file: str, folder: Path, variables: Mapping[str, str], choices: Choices | None = None) -> Project:
    """Loads a project from the text of one file. `folder` is the base of relative paths and the default app name."""
    choices = replace(choices or Choices(), keeps_problems=True)
    return _project(model.parse(text, file, folder, variables, choices))


def validate(read: Model) -> tuple[list[str], bool]:
    """Returns the error lines that a deploy would print, and whether it would fail on every machine."""
    findings = _findings(read)
    try:
        _project(read, findings)
    except ComposeRefused as refused:
        local = [_may_be_local(read, findings, problem) for problem in findings.problems]
        return str(refused).splitlines(), not (local and all(local))
    return [], False


def _may_be_local(read: Model, findings: Diagnostics, problem: Problem) -> bool:
    """Returns whether the problem may come from a file or variable that only this machine lacks."""
    if problem.path in findings.unknown_keys:
        return False
    nodes = all_nodes(nearest(read.tree, problem.path))
    return problem.path in findings.missing_here or any(node.place in read.findings.with_unset for node in nodes)


def _findings(read: Model) -> Diagnostics:
    return Diagnostics(read_file=partial(_read_file, read), variables=read.environment)


def _project(read: Model, findings: Diagnostics | None = None) -> Project:
    read = with_routes(read)
    findings = findings or _findings(read)
    app = read_app(read.data, findings, read.values)
    mounts = list(collect(app, read, findings))
    if not findings.problems:  # else a mount may be missing only because it could not be read
        settle_schedules(app, mounts, read, findings)
    for name, network in app.networks.items():
        if network.ipv6_wanted_line:  # for clusters that refuse it
            network.ipv6_wanted_line = read.place(("networks", name, "enable_ipv6")).line
    if read.hidden and not app.services:
        names = ", ".join(sorted({profile for profiles in read.hidden.values() for profile in profiles}))
        read.refuse([(("services",), f"has profiles on every service; choose one with --profile: {names}")])
    problems = findings.problems
    if not read.findings.refused:  # otherwise the checks would complain about parts that failed to load
        known = [problem.path for problem in problems]
        app_warnings: list[Problem] = []
        checked = map(findings.written, check_app(app, app_warnings))
        findings.warnings += [
            warning for warning in map(findings.written, app_warnings) if warning not in findings.warnings
        ]
        problems += [problem for problem in checked if not any(_paths_overlap(problem.path, path) for path in known)]
    read.refuse((problem.path, problem.message) for problem in problems)
    warnings = [*read.warnings, *_warnings(read, findings.warnings)]
    return Project(app, warnings, mounts, read)


def _paths_overlap(one: tuple[str | int, ...], other: tuple[str | int, ...]) -> bool:
    """Returns whether either path contains the other, so that an invalid value is not reported twice."""
    shorter = min(len(one), len(other))
    return one[:shorter] == other[:shorter]


def _read_file(read: Model, path: str, bytes_max: int) -> bytes:
    """Reads the file of a secret, config or seccomp profile, if the project is allowed to."""
    keys = (
        (kind, name, "file")
        for kind in ("secrets", "configs")
        for name, part in (read.data.get(kind) or {}).items()
        if isinstance(part, dict) and part.get("file") == path
    )
    key = next(keys, ("services",))
    read.findings.boundary.check(Path(read.folder, path), read.findings.key(read.place(key), key))
    with Path(read.folder, path).open("rb") as file:
        return file.read(bytes_max)


def _warnings(read: Model, found: Iterable[Problem]) -> Iterator[str]:
    """Yields one line per distinct warning, with its first location and the other keys it applies to."""
    places: dict[str, list[tuple[str | int, ...]]] = {}
    for problem in found:
        places.setdefault(problem.message, []).append(problem.path)
    for message, (first, *others) in places.items():
        more = f" and {len(others) - PLACES_SHOWN} more" if len(others) > PLACES_SHOWN else ""
        also = f" (also {', '.join(format_key_path(path) for path in others[:PLACES_SHOWN])}{more})" if others else ""
        yield read.findings.line(read.place(first), first, message + also)
