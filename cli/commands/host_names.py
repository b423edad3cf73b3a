"""Checks that `host add --name` can take effect."""

from __future__ import annotations

from collections.abc import Iterable

from cli.failure import EXIT_USAGE, CommandFailed
from proto.objects_pb2 import Node


def require_name_applies(operation: str, name: str, nodes: Iterable[Node], node_id: str, replaced: str) -> None:
    """Raises CommandFailed if the host would not have `name` afterwards.

    `node_id` is the host's own if it is in a cluster. `replaced` is the name or id of the host whose place it takes.
    """
    for node in nodes if name else ():
        if node.meta.id == node_id and node.meta.name != name:
            raise CommandFailed(
                operation,
                f"it is already in the cluster as {node.meta.name}, and a member cannot be renamed. Leave out --name "
                f"to keep that name. To call it {name}, run `fairway host drain {node.meta.name}` and "
                f"`fairway host rm {node.meta.name}`, and then this command again",
            )
        if node.meta.name == name and replaced and node.meta.id.startswith(replaced):
            return
    if name and replaced and replaced != name:
        problem = f"a host that replaces {replaced} takes its name, so it cannot be called {name}; leave out --name"
        raise CommandFailed(operation, problem, EXIT_USAGE)
