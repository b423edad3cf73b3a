"""Parses and evaluates Docker Swarm's placement constraints, such as `node.labels.disk == ssd`.

The syntax is KEY OPERATOR VALUE, where the operator is `==` or `!=`. The keys are node.id, node.hostname, node.role
(voter or worker; manager means voter), node.platform.os, node.platform.arch and node.labels.NAME. A missing label
equals no value, so `!=` holds for it. All constraints of a service must hold.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable
from dataclasses import dataclass

from proto import objects_pb2 as objects
from spec.kinds import rule_from_parser

LABEL_PREFIX = "node.labels."
KEYS = ("node.id", "node.hostname", "node.role", "node.platform.os", "node.platform.arch")
ROLES = {"voter": "voter", "manager": "voter", "worker": "worker"}
OPERATING_SYSTEM = "linux"  # the only one that fairwayd runs on
ARCHITECTURES = {"x86_64": "amd64", "x86-64": "amd64", "aarch64": "arm64"}  # common aliases

_SYNTAX = re.compile(r"(?P<key>[^\s=!]+)\s*(?P<operator>==|!=)\s*(?P<value>.*)", re.DOTALL)
_LABEL = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._/-]*[A-Za-z0-9])?")


@dataclass(frozen=True)
class Constraint:
    key: str
    equal: bool
    value: str

    def __str__(self) -> str:
        return f"{self.key} {'==' if self.equal else '!='} {self.value}"

    def allows(self, node: objects.Node) -> bool:
        return self.accepts(values_of(self.key, node))

    def accepts(self, values: Container[str]) -> bool:
        """Returns whether a host with these values for the key satisfies the constraint."""
        return (self.value in values) == self.equal

    def refusal(self) -> str:
        """Returns the reason for rejecting a host, such as "does not match node.labels.disk == ssd"."""
        return f"does not match {self}"


def parse(text: str) -> Constraint:
    """Parses one constraint. Raises ValueError with the problem and an example."""
    match = _SYNTAX.fullmatch(text.strip())
    if match is None:
        raise _constraint_error(text, "it is not of the form KEY == VALUE or KEY != VALUE")
    key = match["key"]
    value = match["value"]
    if problem := _key_problem(key):
        raise _constraint_error(text, problem)
    if not value:
        raise _constraint_error(text, "the value is missing")
    if any(character in value for character in "\n\r\0"):
        raise _constraint_error(text, "the value has a line break in it")
    if key == "node.role":
        if value not in ROLES:
            raise _constraint_error(text, f"there is no role {value!r}; use voter or worker")
        value = ROLES[value]
    if key == "node.platform.arch":
        value = ARCHITECTURES.get(value.lower(), value.lower())
    if key == "node.platform.os":
        value = value.lower()
    return Constraint(key, match["operator"] == "==", value)


def check_key(key: str) -> None:
    """Raises ValueError if `key` is not a host property."""
    if problem := _key_problem(key):
        raise ValueError(f"{key!r} is not a property of hosts: {problem}")


def first_refusal(constraints: Iterable[Constraint], node: objects.Node) -> str | None:
    """Describes the first constraint that `node` violates, or returns None if all hold."""
    for constraint in constraints:
        if not constraint.allows(node):
            return constraint.refusal()
    return None


def _key_problem(key: str) -> str:
    if key.startswith(LABEL_PREFIX):
        name = key.removeprefix(LABEL_PREFIX)
        return "" if _LABEL.fullmatch(name) else f"{name!r} cannot be a label's name"
    if key.startswith("engine.labels."):
        return f"hosts have no engine labels; set a label of the host and use {LABEL_PREFIX}NAME"
    return "" if key in KEYS else f"there is no key {key!r}; use {', '.join(KEYS)} or {LABEL_PREFIX}NAME"


def values_of(key: str, node: objects.Node) -> tuple[str, ...]:
    """Returns the host's values for a key. A missing label has none."""
    if key.startswith(LABEL_PREFIX):
        name = key.removeprefix(LABEL_PREFIX)
        return (node.meta.labels[name],) if name in node.meta.labels else ()
    if key == "node.id":
        return (node.meta.id,)
    if key == "node.hostname":
        return (node.meta.name, node.description.hostname)
    if key == "node.role":
        return ("voter",) if node.role == objects.NODE_ROLE_VOTER else ("worker",)
    if key == "node.platform.os":
        return (OPERATING_SYSTEM,)
    return (node.description.architecture,)


def _constraint_error(text: str, reason: str) -> ValueError:
    return ValueError(f"{text!r} is not a constraint: {reason} (example: node.labels.disk == ssd)")


constraint_problem = rule_from_parser(parse)
key_problem = rule_from_parser(check_key)  # validates the name of a host property
