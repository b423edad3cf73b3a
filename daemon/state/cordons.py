"""Tracks who keeps tasks off a host, and why. Pure.

A holder is whoever sets a cordon, such as the operators or a shutdown. Each holder has at most one cordon on a
host, and removes only its own. A node's availability is that of its strictest cordon.
"""

from __future__ import annotations

from collections.abc import Iterable

from proto import objects_pb2 as objects

OPERATORS = ""  # the holder of the cordons that `fairway host cordon` and `drain` set


def cordons_of(node: objects.Node) -> list[objects.Cordon]:
    """Returns a node's cordons. Leaders of release 0.1 set only the availability: that counts as an operator's."""
    if _strictest(node.cordons) == node.availability:
        return list(node.cordons)
    return [objects.Cordon(availability=node.availability)] if node.availability > objects.AVAILABILITY_ACTIVE else []


def set_cordon(node: objects.Node, cordon: objects.Cordon) -> None:
    """Adds the cordon to `node` in place, replacing any of the same holder."""
    _replace_cordons(node, [*(existing for existing in cordons_of(node) if existing.holder != cordon.holder), cordon])


def remove_cordon(node: objects.Node, holder: str) -> None:
    """Removes the holder's cordon from `node` in place."""
    _replace_cordons(node, [cordon for cordon in cordons_of(node) if cordon.holder != holder])


def is_temporarily_cordoned(node: objects.Node) -> bool:
    """Returns whether the host is cordoned only temporarily, so that tasks wait for their data on it."""
    return any(cordon.temporary for cordon in cordons_of(node))


def _replace_cordons(node: objects.Node, cordons: list[objects.Cordon]) -> None:
    node_with_copies = objects.Node(cordons=cordons)
    del node.cordons[:]
    node.cordons.extend(node_with_copies.cordons)
    node.availability = _strictest(node.cordons)


def _strictest(cordons: Iterable[objects.Cordon]) -> objects.Availability.ValueType:
    return max((cordon.availability for cordon in cordons), default=objects.AVAILABILITY_ACTIVE)
