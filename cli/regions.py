"""Connections to other regions."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

import grpc

from cli import contexts
from cli.connection import Cluster
from cli.failure import CommandFailed
from cli.transport.targets import stored_target
from proto.regions_api_pb2 import ListRegionsReply, ListRegionsRequest


def list_regions(cluster: Cluster) -> ListRegionsReply:
    """A daemon without regions has no peers."""
    try:
        return cluster.read("list regions").ListRegions(ListRegionsRequest())
    except CommandFailed as failure:
        cause = failure.__cause__
        if isinstance(cause, grpc.RpcError) and cause.code() is grpc.StatusCode.UNIMPLEMENTED:
            return ListRegionsReply()
        raise


def region_names(listed: ListRegionsReply) -> list[str]:
    """This one first."""
    return list(filter(None, (listed.name, *(each.meta.name for each in listed.regions))))


@contextlib.contextmanager
def in_region(cluster: Cluster, name: str, listed: ListRegionsReply | None = None) -> Iterator[Cluster]:
    """A connection for a region, in the same tenant: `cluster` itself for its own name, else the operator's context of
    that cluster, else one whose calls `cluster` passes on. It connects at the first call. Raises CommandFailed."""
    listed = listed if listed is not None else list_regions(cluster)
    if name and name == listed.name:
        yield cluster
        return
    region = next((each for each in listed.regions if each.meta.name == name), None)
    if region is None:
        known = ", ".join(region_names(listed))
        raise CommandFailed(f"region {name}", f"there is no such region; there are {known or 'none'}")
    own = _context_of(cluster, region.cluster_id)
    with contextlib.closing(own or cluster.sibling(cluster.target, name)) as there:
        yield there


def _context_of(cluster: Cluster, cluster_id: str) -> Cluster | None:
    """A pipeline's token is not exchanged for whatever contexts its machine has."""
    if cluster.target.refresh is not None and cluster.target.folder is None:
        return None
    known = contexts.read(contexts.folder_of(os.environ))
    names = sorted(name for name, context in known.known.items() if context.cluster_id == cluster_id)
    return cluster.sibling(stored_target(known, names[0])) if names else None
