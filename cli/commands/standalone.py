"""Implements `create` and `rm` for standalone volumes and networks, which belong to no app.

The API calls either kind a "part".
"""

from __future__ import annotations

import argparse

from cli.connection import connect
from connection.cluster import CALL_SECONDS_MAX
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import control_pb2, standalone_pb2


def create(options: argparse.Namespace, extra_fields: standalone_pb2.StandalonePart | None = None) -> int:
    cluster = connect(options)
    kind = _kind(options)
    for name in options.names:
        part = standalone_pb2.StandalonePart(
            name=name, network=kind == "network", internal=getattr(options, "internal", False), labels=_labels(options)
        )
        part.MergeFrom(extra_fields or standalone_pb2.StandalonePart())
        request = control_pb2.CreatePartRequest(part=part)
        cluster.call(
            f"create {kind} {name}",
            lambda control: control.CreatePart(request, timeout=CALL_SECONDS_MAX),  # noqa: B023 called at once
            repeatable=True,
        )
        print(name)
    return EXIT_OK


def remove(options: argparse.Namespace) -> int:
    cluster = connect(options)
    kind = _kind(options)
    for name in options.names:
        request = control_pb2.RemovePartRequest(
            part=standalone_pb2.StandalonePart(name=name, network=kind == "network")
        )
        cluster.call(
            f"remove {kind} {name}",
            lambda control: control.RemovePart(request, timeout=CALL_SECONDS_MAX),  # noqa: B023 called at once
        )
        print(name)
    return EXIT_OK


def _kind(options: argparse.Namespace) -> str:
    """Returns "network" or "volume", depending on the command."""
    kind: str = options.parser.prog.split()[-2]
    return kind


def _labels(options: argparse.Namespace) -> dict[str, str]:
    labels = {}
    for text in options.label:
        name, equals, value = text.partition("=")
        if not name:
            raise CommandFailed(f"create {_kind(options)}", f"--label {text!r} is not NAME=VALUE", EXIT_USAGE)
        labels[name] = value if equals else ""
    return labels
