"""Builds and stores the roster: the few nodes that a host needs for its tunnel to the leader.

A host receives it on joining and keeps it beside its keys. Only hosts of a "stretched" cluster, one with several sites,
have the file.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from pathlib import Path

from google.protobuf.message import DecodeError

from daemon.node.identity.authority import cluster_of
from daemon.node.identity.identity import ROSTER_FILE
from proto import objects_pb2 as objects
from proto.paths_pb2 import SiteRoster
from proto.process import durable
from proto.rules.paths import ZONE_LABEL, is_stretched, zone_of
from raft.store import Store

logger = logging.getLogger(__name__)


def roster_of(cluster_id: str, sites: objects.Sites | None, nodes: Iterable[objects.Node | None]) -> SiteRoster:
    """Builds a roster. Of two nodes with the same id, the later wins."""
    by_id = {node.meta.id: node for node in nodes if node is not None and sites is not None}
    return SiteRoster(
        cluster_id=cluster_id, sites=sites, nodes=[_roster_entry(by_id[node_id]) for node_id in sorted(by_id)]
    )


def stored_roster(store: Store, host: objects.Node | None, cluster: objects.Cluster | None = None) -> SiteRoster:
    """Builds the roster for host `host` from the store. `cluster` is a version that is about to be stored."""
    cluster = cluster or cluster_of(store)
    if not is_stretched(cluster):
        return roster_of(cluster.meta.id, None, ())
    nodes = store.table(objects.Node)
    return roster_of(
        cluster.meta.id, cluster.sites, [*nodes.where(_has_vote), nodes.get(cluster.sites.relay_node_id), host]
    )


def _has_vote(node: objects.Node) -> bool:
    return node.voter


def _roster_entry(node: objects.Node) -> objects.Node:
    return objects.Node(
        meta=objects.Meta(id=node.meta.id, name=node.meta.name, labels={ZONE_LABEL: zone_of(node)}),
        role=node.role,
        voter=node.voter,
        address=node.address,
        public_address=node.public_address,
        public_port=node.public_port,
        site_key=node.site_key,
        api_port=node.api_port,
        raft_port=node.raft_port,
        join_port=node.join_port,
        network=objects.NodeNetwork(ordinal=node.network.ordinal),
    )


def load_roster(folder: Path, cluster_id: str) -> SiteRoster | None:
    """Returns the saved roster, or None if it is unusable.

    The nodes then come later, from the host's saved copy of the cluster's state.
    """
    try:
        roster = SiteRoster.FromString((folder / ROSTER_FILE).read_bytes())
    except FileNotFoundError:
        return None
    except (OSError, DecodeError) as error:
        logger.warning("%s cannot be read: %s", folder / ROSTER_FILE, error)
        return None
    return roster if roster.cluster_id == cluster_id else None


def save_roster(folder: Path, roster: SiteRoster) -> None:
    """Writes the roster, or deletes the file if the cluster is not stretched. Raises OSError."""
    if roster.HasField("sites"):
        durable.write(folder / ROSTER_FILE, roster.SerializeToString(), 0o600)
    else:
        (folder / ROSTER_FILE).unlink(missing_ok=True)
