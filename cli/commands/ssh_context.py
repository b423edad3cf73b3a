"""Removes a host's URLs from the SSH context in use when this machine removes that host from the cluster.

A cluster reports the addresses of its API, but cannot know how its users reach it by ssh.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

from cli.printing import output
from connection import contexts
from connection.cluster import Cluster
from connection.failure import CommandFailed
from connection.transport.targets import Target
from proto.control_pb2 import ListNodesRequest, LocalStatusRequest


@contextlib.contextmanager
def forgetting_host(cluster: Cluster, operation: str, host: str) -> Iterator[None]:
    """Wraps the removal of a host, and afterwards removes its URLs from the context.

    Otherwise, commands could still reach the removed host, which no longer belongs to a cluster.
    """
    if (context := _stored_context(cluster)) is None:
        yield
        return
    node_ids = {view.node.meta.id for view in cluster.read(operation).ListNodes(ListNodesRequest(node=host)).nodes}
    urls = [url for url in context.addresses if _node_id_at(url) in node_ids]
    yield
    if urls == context.addresses:
        output.warn(
            f"the context {context.name} names only the removed host; to reach the cluster, run "
            f"`fairway context update {context.name} --add-address ssh://USER@HOST --remove-address {urls[0]}`"
        )
    elif urls:
        _drop(context, urls)


def _stored_context(cluster: Cluster) -> contexts.Context | None:
    if not cluster.target.is_ssh or cluster.region:
        return None
    return contexts.read(contexts.folder_of(os.environ)).known.get(cluster.target.context)


def _node_id_at(url: str) -> str:
    """Returns the node id of the host at a URL, or "" if it does not answer."""
    with contextlib.suppress(CommandFailed), contextlib.closing(Cluster(Target(addresses=[url]))) as host:
        return host.ask_local("").Status(LocalStatusRequest()).node_id
    return ""


def _drop(context: contexts.Context, urls: list[str]) -> None:
    """Removes URLs from the context. A failure is only a warning, because the cluster has changed already."""
    try:
        contexts.change_addresses(contexts.read(contexts.folder_of(os.environ)), context.name, [], urls)
    except CommandFailed as failure:
        output.warn(f"the addresses of the context {context.name} were not updated: {failure}")
