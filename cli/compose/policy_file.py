"""Parses a YAML file of network policies into `Policy` objects, reporting all errors with their lines."""

from __future__ import annotations

from typing import Any

from cli.compose import findings, yaml_tree
from cli.compose.tree import Place, nearest, to_plain_values
from proto import objects_pb2
from spec import encodings
from spec.kinds import elements, entries
from spec.policies import POLICY, check_policy
from spec.problems import Diagnostics, KeyPath, Path

FILE_BYTES_MAX = 1 << 20


def parse(data: bytes, file: str) -> list[objects_pb2.Policy]:
    """Returns the file's policies. Raises ComposeRefused with every problem."""
    errors = findings.Findings(file)
    root: Any = None
    try:
        documents = yaml_tree.documents(encodings.decoded(data, FILE_BYTES_MAX), file)
        root = documents[0].root if documents else None
    except encodings.NotText as error:
        errors.refuse(Place(file, error.line), (), str(error))
    except yaml_tree.YamlRefused as error:
        errors.refuse(error.place, (), str(error))
    errors.raise_any()
    if root is None or root.value is None:
        errors.refuse(Place(file, 1), (), "the file is empty; it needs policies")
        errors.raise_any()
    diagnostics = Diagnostics()
    policies = _policies(to_plain_values(root), KeyPath(diagnostics))
    for problem in diagnostics.problems:
        errors.refuse(nearest(root, problem.path).place, problem.path, problem.message)
    errors.raise_any()
    return policies


def place_of(data: bytes, file: str, path: Path) -> Place:
    """Returns where a key is, in a file that `parse` has accepted."""
    root: Any = yaml_tree.documents(encodings.decoded(data, FILE_BYTES_MAX), file)[0].root
    return nearest(root, path).place


def _policies(data: Any, root_path: KeyPath) -> list[objects_pb2.Policy]:
    sections = entries(data, root_path)
    for key in sections.keys() - {"policies"}:
        root_path[key].refuse("is not supported by Fairway")
    policies_path = root_path["policies"]
    policies = []
    for entry_path, entry in elements(sections.get("policies"), policies_path):
        policy = objects_pb2.Policy()
        problem_count = len(root_path.findings.problems)
        POLICY.read(entry, policy, entry_path)
        if "selects" not in entries(entry, entry_path):
            entry_path.refuse("needs selects; selects: {} is every service of the tenant")
        if len(root_path.findings.problems) == problem_count:
            check_policy(policy, entry_path)
        policies.append(policy)
    if not policies and not root_path.findings.problems:
        policies_path.refuse("has no policies")
    return policies
