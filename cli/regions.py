"""Connections to other regions."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

import grpc

from cli import contexts
from cli.connection import Cluster
from cli.failure import EXIT_UNREACHABLE, EXIT_USAGE, CommandFailed
from cli.transport.call_errors import is_unimplemented
from cli.transport.targets import stored_target
from proto.regions_api_pb2 import ListRegionsReply, ListRegionsRequest
from proto.regions_pb2 import Region

READ_SECONDS_MAX = 4.0  # for each call of a listing in another region


def list_regions(cluster: Cluster) -> ListRegionsReply:
    """A daemon without regions has no peers. The command's tenant is left out: it may exist only in another region."""
    tenant, cluster.tenant = cluster.tenant, ""
    try:
        return cluster.read("list regions").ListRegions(ListRegionsRequest())
    except CommandFailed as failure:
        if is_unimplemented(failure.__cause__):
            return ListRegionsReply()
        raise
    finally:
        cluster.tenant = tenant


def region_names(listed: ListRegionsReply) -> list[str]:
    """This one first."""
    return list(filter(None, (listed.name, *(each.meta.name for each in listed.regions))))


def chosen_regions(text: str, listed: ListRegionsReply) -> list[str]:
    """The names of `--regions`, in their order. Raises CommandFailed."""
    known = region_names(listed)
    if not known:
        raise CommandFailed("--regions", "this cluster is not paired; see `fairway region invite --help`")
    names = known if text == "all" and text not in known else [each.strip() for each in text.split(",")]
    for name in names:
        if name not in known:
            raise CommandFailed("--regions", f"there is no region {name!r}; there are {', '.join(known)}", EXIT_USAGE)
        if names.count(name) > 1:
            raise CommandFailed("--regions", f"{name} is named twice", EXIT_USAGE)
    return names


@contextlib.contextmanager
def named_failures(region: str) -> Iterator[None]:
    """Puts the region before a failure. It loses its cause, since advice about rights would be for this region."""
    try:
        yield
    except CommandFailed as failure:
        asked = ": ".join(filter(None, (f"region {region}", failure.operation)))
        raise CommandFailed(asked, failure.message, failure.exit_code) from None


def is_not_found(failure: CommandFailed) -> bool:
    cause = failure.__cause__
    return isinstance(cause, grpc.RpcError) and cause.code() is grpc.StatusCode.NOT_FOUND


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


@contextlib.contextmanager
def reading_region(cluster: Cluster, name: str, listed: ListRegionsReply) -> Iterator[Cluster]:
    """As `in_region`, for listings: it does not ask a region that is known to be silent, and waits only briefly."""
    if any(each.meta.name == name and each.state == Region.STATE_SILENT for each in listed.regions):
        raise CommandFailed("", f"region {name} does not answer", EXIT_UNREACHABLE)
    with in_region(cluster, name, listed) as there:
        if there is not cluster:
            there.call_seconds_max = READ_SECONDS_MAX
        try:
            yield there
        except CommandFailed as failure:
            cause = failure.__cause__
            if isinstance(cause, grpc.RpcError) and cause.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                raise CommandFailed("", f"region {name} does not answer", EXIT_UNREACHABLE) from failure
            raise


def about_region(name: str, failure: CommandFailed) -> str:
    return f"{name}: {failure.message}"


def peers_if_known(cluster: Cluster) -> ListRegionsReply:
    """For output that is complete without them."""
    try:
        return list_regions(cluster)
    except CommandFailed:
        return ListRegionsReply()


def _context_of(cluster: Cluster, cluster_id: str) -> Cluster | None:
    """A pipeline's token is not exchanged for whatever contexts its machine has."""
    if cluster.target.refresh is not None and cluster.target.folder is None:
        return None
    known = contexts.read(contexts.folder_of(os.environ))
    names = sorted(name for name, context in known.known.items() if context.cluster_id == cluster_id)
    return cluster.sibling(stored_target(known, names[0])) if names else None
