"""`inspect`: the whole of stored objects."""

from __future__ import annotations

import argparse
from collections.abc import Iterator, Sequence
from typing import Any

from cli.catalogue.tasks import INSPECTED
from cli.connection import Cluster, connect
from cli.failure import EXIT_FAILED, EXIT_OK, EXIT_USAGE, CommandFailed
from cli.printing import output
from cli.targets import resolve
from proto import control_pb2
from spec.stored import WORDS

CLUSTER = "cluster"
KINDS = tuple(kind for kind in WORDS if kind != CLUSTER)
_KIND_OF = {row.noun: row.word for row in WORDS.values()}


def inspect(options: argparse.Namespace) -> int:
    cluster, kind, names = connect(options), options.kind, options.names
    if names:  # alone, `host` is the name of an object
        kind = _KIND_OF.get(kind, kind)
    if kind == CLUSTER:
        return print_found([fetch(cluster, kind, name) for name in names or [""]], options.output)
    if kind in KINDS and names:
        return print_found([fetch(cluster, kind, name) for name in names], options.output)
    if kind in KINDS:
        raise CommandFailed(f"inspect {kind}", f"name one; `{WORDS[kind].ls}` lists them", EXIT_USAGE)
    return print_found([_whatever(cluster, name) for name in (kind, *names)], options.output)


def fetch(cluster: Cluster, kind: str, name: str) -> control_pb2.InspectReply:
    """What has this name; with an empty one all volumes, networks, policies and registries. Raises CommandFailed."""
    operation = f"inspect {kind} {name}".rstrip()
    if kind in ("service", "task"):
        name = resolve(cluster, operation, name)
    return cluster.read(operation).Inspect(control_pb2.InspectRequest(kind=kind, name=name))


def _whatever(cluster: Cluster, name: str) -> control_pb2.InspectReply:
    """As `docker inspect` finds it: the first kind that has the name."""
    for kind in KINDS:
        try:
            return fetch(cluster, kind, name)
        except CommandFailed as failure:
            if failure.exit_code != EXIT_FAILED:
                raise
    raise CommandFailed(f"inspect {name}", f"nothing has this name; the kinds are {', '.join(INSPECTED)}")


def print_found(replies: Sequence[control_pb2.InspectReply], form: str) -> int:
    found = [
        output.plain(each)
        for reply in replies
        for field, _ in reply.ListFields()
        for each in getattr(reply, field.name)
    ]
    if form == "json":
        output.print_json(found)
        return EXIT_OK
    print("\n\n".join("\n".join(lines(each)) for each in found))
    return EXIT_OK


def lines(value: Any, indent: str = "") -> Iterator[str]:
    """What is set of a JSON value, one name or element a line, what is within indented."""
    pairs = value.items() if isinstance(value, dict) else (("-", each) for each in value)
    for name, each in pairs:
        label = f"{indent}{name}" if name == "-" else f"{indent}{name}:"
        if isinstance(each, dict | list):
            within = list(lines(each, indent + "  "))
            if within:
                yield label
                yield from within
        elif each or name == "-":
            yield f"{label} {each}"
