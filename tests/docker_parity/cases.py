"""The table in cases.yaml, and how two reports of probe.sh are compared."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ruamel.yaml import YAML

HERE = Path(__file__).parent
APP = "parity"
IMAGE = "probe:1"
PLAIN = "plain"  # the case without keys
_TABLE = YAML(typ="safe", pure=True).load((HERE / "cases.yaml").read_text())
# What differs between any two containers.
_ACCIDENTS = (
    (r"\s+", " "),
    (r"(?<![0-9a-z])[0-9a-z]{25,26}(?![0-9a-z])", "ID"),
    (r"\b[0-9a-hjkmnp-tv-z]{12}\b", "ID"),
    (r"\b(10|172|169\.254|100)(\.\d+){2,3}\b", "ADDRESS"),
)


@dataclass(frozen=True)
class Difference:
    """One that is on purpose. `lines` matches lines of only Docker ("- ...") or only Fairway ("+ ...")."""

    lines: str
    docs: str  # the words in docs/reference/compose.md that state it

    def covers(self, line: str) -> bool:
        return re.match(self.lines, line) is not None


@dataclass(frozen=True)
class Case:
    """A service. `run`: a script whose output is compared too. `stack`: Docker runs it by `docker stack deploy`.
    `stops`: the signal that stops it is compared. `only`: a pattern of the lines that are compared."""

    name: str
    service: Mapping[str, Any] = field(default_factory=dict)
    run: str = ""
    stack: bool = False
    stops: bool = False
    only: str = ""
    differs: tuple[Difference, ...] = ()


def _differences(rows: Iterable[Mapping[str, str]]) -> tuple[Difference, ...]:
    return tuple(Difference(**row) for row in rows)


CASES = [
    Case(name, **{**said, "differs": _differences(said.get("differs", ()))}) for name, said in _TABLE["cases"].items()
]
ALWAYS = _differences(_TABLE["always"])
WITHOUT_CASE: Mapping[str, str] = _TABLE["without_case"]


def project(*, stack: bool) -> dict[str, Any]:
    """The Compose file with all cases of one kind."""
    services = {}
    for case in CASES:
        if case.stack == stack:
            services[case.name] = {"image": IMAGE, **case.service}
            if case.run:
                services[case.name]["environment"] = {"CASE": case.name, **case.service.get("environment", {})}
    return {**_TABLE["stack" if stack else "project"], "services": services}


def facts(report: str, only: str = "") -> set[str]:
    """The lines of a report, without what differs by accident."""
    found = set()
    for line in report.splitlines():
        for pattern, word in _ACCIDENTS:
            line = re.sub(pattern, word, line)
        if line.strip() and re.match(only, line):
            found.add(line.strip())
    return found


def compared(docker: set[str], fairway: set[str]) -> list[str]:
    lines = [*(f"- {line}" for line in docker - fairway), *(f"+ {line}" for line in fairway - docker)]
    return sorted(lines, key=lambda line: line[2:])
