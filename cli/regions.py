"""Opens connections to other regions, which are independent clusters that are linked to this one."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

import grpc

from connection import contexts
from connection.cluster import Cluster
from connection.failure import EXIT_UNREACHABLE, EXIT_USAGE, CommandFailed
from connection.transport.call_errors import is_unimplemented
from connection.transport.targets import stored_target
from proto.regions_api_pb2 import ListRegionsReply, ListRegionsRequest
from proto.regions_pb2 import Region

READ_SECONDS_MAX = 4.0  # timeout of each call that a listing makes to another region


def list_regions(cluster: Cluster) -> ListRegionsReply:
    """Lists the linked regions, or none if the daemon is too old for regions.

    The call omits the command's tenant, which may exist only in another region.
    """
    tenant = cluster.tenant
    cluster.tenant = ""
    try:
        return cluster.read("list regions").ListRegions(ListRegionsRequest())
    except CommandFailed as failure:
        if is_unimplemented(failure.__cause__):
            return ListRegionsReply()
        raise
    finally:
        cluster.tenant = tenant


def region_names(listing: ListRegionsReply) -> list[str]:
    """Returns the names of all regions, the local one first."""
    return list(filter(None, (listing.name, *(region.meta.name for region in listing.regions))))


def chosen_regions(text: str, listing: ListRegionsReply) -> list[str]:
    """Parses `--regions` into names, in the order given. Raises CommandFailed."""
    all_names = region_names(listing)
    if not all_names:
        raise CommandFailed("--regions", "this cluster is not paired; see `fairway region invite --help`")
    names = all_names if text == "all" and text not in all_names else [part.strip() for part in text.split(",")]
    for name in names:
        if name not in all_names:
            raise CommandFailed(
                "--regions", f"there is no region {name!r}; there are {', '.join(all_names)}", EXIT_USAGE
            )
        if names.count(name) > 1:
            raise CommandFailed("--regions", f"{name} is named twice", EXIT_USAGE)
    return names


@contextlib.contextmanager
def named_failures(region: str) -> Iterator[None]:
    """Prefixes errors with the region's name.

    It drops their `__cause__`, because the CLI would otherwise suggest a missing grant for the wrong region.
    """
    try:
        yield
    except CommandFailed as failure:
        operation = ": ".join(filter(None, (f"region {region}", failure.operation)))
        raise CommandFailed(operation, failure.message, failure.exit_code) from None


def is_not_found(failure: CommandFailed) -> bool:
    cause = failure.__cause__
    return isinstance(cause, grpc.RpcError) and cause.code() is grpc.StatusCode.NOT_FOUND


@contextlib.contextmanager
def in_region(cluster: Cluster, name: str, listing: ListRegionsReply | None = None) -> Iterator[Cluster]:
    """Yields a connection to a region, in the same tenant. Raises CommandFailed.

    For the local region, this is `cluster` itself. For another, it uses the user's context for that cluster if there is
    one, and otherwise forwards calls through `cluster`. It connects at the first call.
    """
    listing = listing if listing is not None else list_regions(cluster)
    if name and name == listing.name:
        yield cluster
        return
    region = next((peer for peer in listing.regions if peer.meta.name == name), None)
    if region is None:
        all_names = ", ".join(region_names(listing))
        raise CommandFailed(f"region {name}", f"there is no such region; there are {all_names or 'none'}")
    direct_connection = _context_of(cluster, region.cluster_id)
    with contextlib.closing(direct_connection or cluster.sibling(cluster.target, name)) as connection:
        yield connection


@contextlib.contextmanager
def reading_region(cluster: Cluster, name: str, listing: ListRegionsReply) -> Iterator[Cluster]:
    """Works like `in_region`, but for listings.

    It has a short timeout, and fails at once for a region that is known to be unresponsive (STATE_SILENT).
    """
    if any(region.meta.name == name and region.state == Region.STATE_SILENT for region in listing.regions):
        raise CommandFailed("", f"region {name} does not answer", EXIT_UNREACHABLE)
    with in_region(cluster, name, listing) as connection:
        if connection is not cluster:
            connection.call_seconds_max = READ_SECONDS_MAX
        try:
            yield connection
        except CommandFailed as failure:
            cause = failure.__cause__
            if isinstance(cause, grpc.RpcError) and cause.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                raise CommandFailed("", f"region {name} does not answer", EXIT_UNREACHABLE) from failure
            raise


def about_region(name: str, failure: CommandFailed) -> str:
    return f"{name}: {failure.message}"


def peers_if_known(cluster: Cluster) -> ListRegionsReply:
    """Returns the linked regions, or an empty reply on failure, for output in which they are optional."""
    try:
        return list_regions(cluster)
    except CommandFailed:
        return ListRegionsReply()


def _context_of(cluster: Cluster, cluster_id: str) -> Cluster | None:
    """Returns a connection through the stored context for a cluster, if there is one.

    A command that uses a token gets None: a CI job must not switch to credentials that happen to be on its machine.
    """
    if cluster.target.refresh is not None and cluster.target.folder is None:
        return None
    stored_contexts = contexts.read(contexts.folder_of(os.environ))
    names = sorted(name for name, context in stored_contexts.known.items() if context.cluster_id == cluster_id)
    return cluster.sibling(stored_target(stored_contexts, names[0])) if names else None
