"""Provides the context for parsing a file's values: its variables, its folder and the error collector."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property

from cli.compose.expansion import Size
from cli.compose.findings import Findings
from cli.compose.paths import absolute
from cli.compose.tree import Node, Path
from cli.compose.variables import VariableError, interpolate


class Reading:
    """Interpolates variables and resolves paths for one file.

    `folder` is the base of relative paths, and `home` replaces "~". If `variables` is None, nothing is interpolated.
    """

    def __init__(self, findings: Findings, folder: str, home: str, variables: Mapping[str, str] | None) -> None:
        self.findings = findings
        self.folder = folder
        self.home = home
        self._variables = variables
        self._keeps_variables = variables is None

    @cached_property
    def without_interpolation(self) -> Reading:
        """Returns a context for values that are already interpolated, in which dollar signs are literal."""
        literal_reading = Reading(self.findings, self.folder, self.home, None)
        literal_reading._keeps_variables = False
        return literal_reading

    def refuse(self, node: Node, path: Path, message: str) -> None:
        self.findings.refuse(node.place, path, message)

    def interpolated(self, node: Node, path: Path) -> Node | None:
        """Interpolates a scalar's variables. Reports an error and returns None if that fails."""
        if self._variables is None or not isinstance(node.value, str) or "$" not in node.value:
            return node
        place = node.place
        try:
            text = interpolate(node.value, self._variables, lambda name: self.findings.warn_of_unset(name, place))
        except VariableError as error:
            self.refuse(node, path, str(error))
            return None
        self.findings.count(Size(0, len(text)), place)
        return Node(text, place, text)

    def has_variables(self, node: Node) -> bool:
        """Returns whether a scalar still contains variables, and so cannot be validated yet."""
        return self._keeps_variables and isinstance(node.value, str) and "$" in node.value

    def absolute(self, node: Node) -> Node:
        """Resolves a path against `folder` or "~", keeping its original spelling in the node."""
        text = str(node.value)
        return Node(absolute(text, self.folder, self.home), node.place, node.text, text)
