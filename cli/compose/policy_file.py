"""A file of policies to `Policy` objects, or all that is wrong with it, by line."""

from __future__ import annotations

from typing import Any

from cli.compose import findings, yaml_tree
from cli.compose.tree import Place, nearest, plain
from proto import objects_pb2
from spec import encodings
from spec.kinds import elements, entries
from spec.policies import POLICY, check_policy
from spec.problems import Diagnostics, KeyPath, Path

FILE_BYTES_MAX = 1 << 20


def parse(data: bytes, file: str) -> list[objects_pb2.Policy]:
    """Raises ComposeRefused with every problem."""
    found = findings.Findings(file)
    root: Any = None
    try:
        documents = yaml_tree.documents(encodings.decoded(data, FILE_BYTES_MAX), file)
        root = documents[0].root if documents else None
    except encodings.NotText as error:
        found.refuse(Place(file, error.line), (), str(error))
    except yaml_tree.YamlRefused as error:
        found.refuse(error.place, (), str(error))
    found.raise_any()
    if root is None or root.value is None:
        found.refuse(Place(file, 1), (), "the file is empty; it needs policies")
        found.raise_any()
    read = Diagnostics()
    policies = _policies(plain(root), KeyPath(read))
    for problem in read.problems:
        found.refuse(nearest(root, problem.path).place, problem.path, problem.message)
    found.raise_any()
    return policies


def place_of(data: bytes, file: str, path: Path) -> Place:
    """Returns where a key is, in a file that `parse` has accepted."""
    root: Any = yaml_tree.documents(encodings.decoded(data, FILE_BYTES_MAX), file)[0].root
    return nearest(root, path).place


def _policies(data: Any, top: KeyPath) -> list[objects_pb2.Policy]:
    said = entries(data, top)
    for key in said.keys() - {"policies"}:
        top[key].refuse("is not supported by Fairway")
    at, policies = top["policies"], []
    for place, each in elements(said.get("policies"), at):
        policy = objects_pb2.Policy()
        before = len(top.findings.problems)
        POLICY.read(each, policy, place)
        if "selects" not in entries(each, place):
            place.refuse("needs selects; selects: {} is every service of the tenant")
        if len(top.findings.problems) == before:
            check_policy(policy, place)
        policies.append(policy)
    if not policies and not top.findings.problems:
        at.refuse("has no policies")
    return policies
