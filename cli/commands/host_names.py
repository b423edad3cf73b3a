"""Checks that a new host gets the requested name, and that no other host has that name.

A `Server` is a machine that is being added over ssh. `server.given` is its address as the user typed it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from cli.installing import Server
from connection.failure import EXIT_USAGE, CommandFailed, raise_all
from proto.objects_pb2 import Node


def require_name_applies(operation: str, name: str, nodes: Iterable[Node], node_id: str, replaced: str) -> None:
    """Raises CommandFailed if the host would not be called `name` after it is added.

    `node_id` is the host's ID if it is in a cluster already. `replaced` is the name or ID of the host that it replaces.
    """
    if not name:
        return
    for node in nodes:
        if node.meta.id == node_id and node.meta.name != name:
            raise CommandFailed(
                operation,
                f"it is already in the cluster as {node.meta.name}, and a member cannot be renamed. Leave out --name "
                f"to keep that name. To call it {name}, run `fairway host drain {node.meta.name}` and "
                f"`fairway host rm {node.meta.name}`, and then this command again",
            )
        if node.meta.name == name and replaced and node.meta.id.startswith(replaced):
            return
    if replaced and replaced != name:
        problem = f"a host that replaces {replaced} takes its name, so it cannot be called {name}; leave out --name"
        raise CommandFailed(operation, problem, EXIT_USAGE)


def require_free_names(servers: Sequence[Server], nodes: Iterable[Node], given_name: str = "") -> None:
    """Raises CommandFailed if a new server would get a name that is taken. `given_name` is for a single server."""
    members = {node.meta.name for node in nodes}
    claimants: dict[str, str] = {}  # the first server that wants each name
    failures = []
    for server in servers:
        if not server.default_name:
            continue
        name = given_name or server.default_name
        command = f"`fairway host add {server.given} --name NAME`"
        if name in members:
            problem = (
                f"the cluster has a host named {name} already. Give this server another name with {command}. If it is "
                f"that host after a reinstallation, run `fairway host add {server.given} --replace {name}`"
            )
        elif (first_claimant := claimants.setdefault(name, server.given)) != server.given:
            problem = (
                f"it is called {name}, like {first_claimant}. Leave it out for now, and then add it with {command}"
            )
        else:
            continue
        failures.append(CommandFailed(f"add {server.given}", problem))
    raise_all(failures)
