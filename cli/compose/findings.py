"""What is wrong with a project's files, by the place that said it: collected, and reported all at once."""

from __future__ import annotations

from cli.boundary import TOKEN_VARIABLES, Boundary, Forbidden
from cli.compose.expansion import Size
from cli.compose.problems import ComposeRefused, Problem, render
from cli.compose.tree import Path, Place, spelled


class Findings:
    """One message for one mistake: what an anchor or an included file says for several services is reported for the
    first of them."""

    def __init__(self, file: str, boundary: Boundary | None = None) -> None:
        self._file = file
        self.boundary = boundary or Boundary({})
        self._problems: dict[tuple[Place, str], Path] = {}
        self._warnings: dict[tuple[Place, str], Path] = {}
        self.refused: set[Path] = set()  # the parts, like ("services", "web"), in which something is wrong
        self.env_files: list[str] = []  # that were read, as messages name them
        self.with_unset: set[Place] = set()  # of the values that use a variable which is not set
        self._size = Size()

    def refuse(self, place: Place, path: Path, message: str) -> None:
        self._problems.setdefault((place, message), path)
        self.refused.add(path[:2])

    def warn(self, place: Place, path: Path, message: str) -> None:
        self._warnings.setdefault((place, message), path)

    def warn_of_unset(self, variable: str, place: Place) -> None:
        self.with_unset.add(place)
        why = "is for the credentials of this command" if variable in TOKEN_VARIABLES else "is not set"
        self.warn(Place(place.file, place.line), (), f"the variable {variable} {why}; using an empty string")

    def count(self, size: Size, place: Place) -> None:
        """Adds to the size of the project. Raises ComposeRefused at once if that is too large."""
        self._size += size
        if excess := self._size.excess:
            self.refuse(place, (), f"the project grows to {excess}, with all that it repeats")
            self.raise_any()

    def may_read(self, file: str, place: Place, path: Path) -> bool:
        """Whether a file that the project names may be read; if not, that is refused."""
        try:
            self.boundary.check(file, self.key(place, path))
        except Forbidden as error:
            self.refuse(place, path, f"{file} cannot be read: {error.strerror}")
            return False
        return True

    def key(self, place: Place, path: Path) -> str:
        """ "compose.yaml:7: services.web.env_file[0]" """
        return ": ".join(filter(None, [f"{place.file}:{place.line}" if place.line else place.file, spelled(path)]))

    @property
    def problems(self) -> list[Problem]:
        return [self._problem(place, path, message) for (place, message), path in self._problems.items()]

    @property
    def warnings(self) -> list[str]:
        """As lines to print."""
        found = [self._problem(place, path, message) for (place, message), path in self._warnings.items()]
        return list(dict.fromkeys(render(self._file, each) for each in found))

    def line(self, place: Place, path: Path, message: str) -> str:
        """A message as it is printed."""
        return render(self._file, self._problem(place, path, message))

    def raise_any(self) -> None:
        """Raises ComposeRefused where anything was refused."""
        if self._problems:
            raise ComposeRefused(self._file, self.problems)

    def _problem(self, place: Place, path: Path, message: str) -> Problem:
        return Problem(place.line, spelled(path), message, "" if place.file == self._file else place.file)
