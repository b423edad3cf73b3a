"""What is wrong in something that a user wrote: a path, as the file has it, and a sentence."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

Path = tuple[str | int, ...]


@dataclass(frozen=True, slots=True)
class Problem:
    """`message` goes on from the path: "must be at least 1"."""

    path: Path
    message: str

    def __str__(self) -> str:
        """ "services.web.image: has no tag" """
        return f"{path_text(self.path)}: {self.message}" if self.path else self.message


def path_text(path: Path) -> str:
    """("services", "web", "ports", 0) -> "services.web.ports[0]" """
    text = ""
    for part in path:
        text += f"[{part}]" if isinstance(part, int) else f".{part}" if text else part
    return text


def no_file(path: str, bytes_max: int) -> bytes:
    """Where there are no files beside what is read, as in fairwayd."""
    raise FileNotFoundError(path)


@dataclass(slots=True)
class Diagnostics:
    """What was found while something was read or checked."""

    problems: list[Problem] = field(default_factory=list)
    warnings: list[Problem] = field(default_factory=list)
    unknown_keys: set[Path] = field(default_factory=set)  # those problems that are mistakes wherever the file is used
    missing_here: set[Path] = field(default_factory=set)  # those of a file or variable that a deployer may have
    pattern_instructions: int = 0  # that the regular expressions checked so far count for
    read_file: Callable[[str, int], bytes] = no_file  # (absolute path, most bytes) -> content; raises OSError
    variables: Mapping[str, str] = field(default_factory=dict)  # of whoever deploys
    binds: list[tuple[Path, Any]] = field(default_factory=list)  # mounts of paths, which may lie beside the file
    files: list[tuple[Path, Any]] = field(default_factory=list)  # secrets and configs, by their names in the file
    origins: dict[Path, Path] = field(default_factory=dict)  # elements of a message's lists -> where the file has them

    def written(self, problem: Problem) -> Problem:
        """A problem of the message at its place in the file."""
        for length in range(len(problem.path), 2, -1):
            if origin := self.origins.get(problem.path[:length]):
                return Problem((*origin, *problem.path[length:]), problem.message)
        return problem


class KeyPath:
    """A place in the file; what is refused there lands in `findings`. There is one for each field that is checked, so
    the path is put together only where something is said."""

    __slots__ = ("_above", "_steps", "findings")

    def __init__(self, findings: Diagnostics, path: Path = (), above: KeyPath | None = None) -> None:
        self.findings, self._steps, self._above = findings, path, above

    @property
    def path(self) -> Path:
        return (*self._above.path, *self._steps) if self._above is not None else self._steps

    def __getitem__(self, key: str | int) -> KeyPath:
        return KeyPath(self.findings, (key,), self)

    def below(self, path: Iterable[str | int]) -> KeyPath:
        return KeyPath(self.findings, tuple(path), self)

    def became(self, section: str, index: int) -> None:
        """Notes that this entry of a service's list is the element `index` of the list `section` of the message."""
        service = self.path[:2]
        self.findings.origins[(*service, section, index)] = self.path

    def refuse(self, message: str) -> None:
        self.findings.problems.append(Problem(self.path, message))

    def refuse_as_missing(self, message: str) -> None:
        """Refuses a key whose file or variable this machine lacks."""
        self.findings.missing_here.add(self.path)
        self.refuse(message)

    def warn(self, message: str) -> None:
        self.findings.warnings.append(Problem(self.path, message))
