"""Implements `inspect`, which prints stored objects in full."""

from __future__ import annotations

import argparse
from collections.abc import Iterator, Sequence
from typing import Any

from cli.catalogue.tasks import INSPECTED
from cli.connection import connect
from cli.printing import output
from cli.targets import resolve
from connection.cluster import Cluster
from connection.failure import EXIT_FAILED, EXIT_OK, EXIT_USAGE, CommandFailed
from proto import control_pb2
from spec.stored import STORED_BY_NAME

CLUSTER = "cluster"
KINDS = tuple(kind for kind in STORED_BY_NAME if kind != CLUSTER)
# Maps the name of a kind on the command line, such as "host", to its name in the API, such as "node".
_KIND_BY_NOUN = {row.noun: row.word for row in STORED_BY_NAME.values()}


def inspect(options: argparse.Namespace) -> int:
    cluster = connect(options)
    kind = options.kind
    names = options.names
    if names:  # a single argument such as `host` is an object's name, not a kind
        kind = _KIND_BY_NOUN.get(kind, kind)
    if kind == CLUSTER:
        return print_objects([fetch(cluster, kind, name) for name in names or [""]], options.output)
    if kind in KINDS and names:
        return print_objects([fetch(cluster, kind, name) for name in names], options.output)
    if kind in KINDS:
        raise CommandFailed(f"inspect {kind}", f"name one; `{STORED_BY_NAME[kind].ls}` lists them", EXIT_USAGE)
    return print_objects([_inspect_any_kind(cluster, name) for name in (kind, *names)], options.output)


def fetch(cluster: Cluster, kind: str, name: str) -> control_pb2.InspectReply:
    """Fetches the objects with this kind and name. Raises CommandFailed if the call fails.

    For kinds such as volumes, networks, policies and registries, an empty name fetches all of them.
    """
    operation = f"inspect {kind} {name}".rstrip()
    if kind in ("service", "task"):
        name = resolve(cluster, operation, name)
    return cluster.read(operation).Inspect(control_pb2.InspectRequest(kind=kind, name=name))


def _inspect_any_kind(cluster: Cluster, name: str) -> control_pb2.InspectReply:
    """Tries each kind in turn and returns the first match for the name, as `docker inspect` does."""
    for kind in KINDS:
        try:
            return fetch(cluster, kind, name)
        except CommandFailed as failure:
            if failure.exit_code != EXIT_FAILED:
                raise
    raise CommandFailed(f"inspect {name}", f"nothing has this name; the kinds are {', '.join(INSPECTED)}")


def print_objects(replies: Sequence[control_pb2.InspectReply], output_format: str) -> int:
    """Prints the objects in the replies, as JSON or as indented text."""
    items = [
        output.plain(item)
        for reply in replies
        for field, _ in reply.ListFields()
        for item in getattr(reply, field.name)
    ]
    if output_format == "json":
        output.print_json(items)
        return EXIT_OK
    print("\n\n".join("\n".join(lines(item)) for item in items))
    return EXIT_OK


def lines(value: Any, indent: str = "") -> Iterator[str]:
    """Yields a JSON value as indented text, with one key or element per line. Omits empty fields."""
    pairs = value.items() if isinstance(value, dict) else (("-", child) for child in value)
    for name, child in pairs:
        label = f"{indent}{name}" if name == "-" else f"{indent}{name}:"
        if isinstance(child, dict | list):
            nested_lines = list(lines(child, indent + "  "))
            if nested_lines:
                yield label
                yield from nested_lines
        elif child or name == "-":
            yield f"{label} {child}"
