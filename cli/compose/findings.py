"""Collects the errors and warnings in a project's files with their locations, to report them all at once.

A `Place` is a file and line, and a `Path` is a path of keys. The boundary limits which files the project may read.
"""

from __future__ import annotations

from cli.boundary import TOKEN_VARIABLES, Boundary, Forbidden
from cli.compose.expansion import Size
from cli.compose.problems import ComposeRefused, Problem, render
from cli.compose.tree import Node, Path, Place, all_nodes, format_key_path


class Findings:
    """Collects one message per mistake.

    An error in an anchor or included file that affects several services is reported only for the first.
    """

    def __init__(self, file: str, boundary: Boundary | None = None) -> None:
        self._file = file
        self.boundary = boundary or Boundary({})
        self._problems: dict[tuple[Place, str], Path] = {}
        self._warnings: dict[tuple[Place, str], Path] = {}
        self._suspects: dict[Place, str] = {}
        self.refused: set[Path] = set()  # key paths of the definitions that have errors, such as ("services", "web")
        self.env_files: list[str] = []  # display names of the env files that were read
        self.unset_variable_places: set[Place] = set()  # locations of values that use an unset variable
        self._size = Size()

    def refuse(self, place: Place, path: Path, message: str) -> None:
        """Records an error, without raising."""
        self._problems.setdefault((place, message), path)
        self.refused.add(path[:2])

    def suspect(self, place: Place, message: str) -> None:
        """Records a likely cause of errors, which is reported only if its file has any."""
        self._suspects[place] = message

    def warn(self, place: Place, path: Path, message: str) -> None:
        self._warnings.setdefault((place, message), path)

    def warn_of_unset(self, variable: str, place: Place) -> None:
        self.unset_variable_places.add(place)
        reason = "is for the credentials of this command" if variable in TOKEN_VARIABLES else "is not set"
        self.warn(Place(place.file, place.line), (), f"the variable {variable} {reason}; using an empty string")

    def count(self, size: Size, place: Place) -> None:
        """Adds to the size of the project. Raises ComposeRefused at once if that is too large."""
        self._size += size
        if excess := self._size.excess:
            self.refuse(place, (), f"the project grows to {excess}, with all that it repeats")
            self.raise_any()

    def counted(self, long_form: Node) -> Node:
        """Adds what a short form stands for to the size of the project, and returns it. Raises ComposeRefused."""
        self.count(Size(sum(1 for _ in all_nodes(long_form))), long_form.place)
        return long_form

    def may_read(self, file: str, place: Place, path: Path) -> bool:
        """Returns whether the project may read the file, and records an error if not."""
        try:
            self.boundary.check(file, self.key(place, path))
        except Forbidden as error:
            self.refuse(place, path, f"{file} cannot be read: {error.strerror}")
            return False
        return True

    def key(self, place: Place, path: Path) -> str:
        """Formats a location and key path, such as "compose.yaml:7: services.web.env_file[0]"."""
        return ": ".join(
            filter(None, [f"{place.file}:{place.line}" if place.line else place.file, format_key_path(path)])
        )

    @property
    def problems(self) -> list[Problem]:
        files = {place.file for place, _ in self._problems}
        causes = [self._problem(place, (), text) for place, text in self._suspects.items() if place.file in files]
        return [self._problem(place, path, message) for (place, message), path in self._problems.items()] + causes

    @property
    def warnings(self) -> list[str]:
        """Returns the warnings as printable lines."""
        problems = [self._problem(place, path, message) for (place, message), path in self._warnings.items()]
        return list(dict.fromkeys(render(self._file, problem) for problem in problems))

    def line(self, place: Place, path: Path, message: str) -> str:
        """Formats a message with its location."""
        return render(self._file, self._problem(place, path, message))

    def raise_any(self) -> None:
        """Raises ComposeRefused if any error was recorded."""
        if self._problems:
            raise ComposeRefused(self._file, self.problems)

    def _problem(self, place: Place, path: Path, message: str) -> Problem:
        return Problem(place.line, format_key_path(path), message, "" if place.file == self._file else place.file)
