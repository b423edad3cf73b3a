"""Distinguishes a copy of a host, such as a cloned disk, from the host itself. Both have the same key. Pure.

A host that moves or restarts stops using its old session. If the old session continues beside a new one from another
machine, there are two machines. The leader keeps the one that it had, and refuses the other even while the first is
down, because their data have diverged.
"""

from __future__ import annotations

from dataclasses import dataclass

from daemon.state.draft import Draft
from daemon.state.network.site_rules import same_address
from proto import objects_pb2 as objects
from proto.host_pb2 import HostReport
from spec.formatting import names_text

COPIES_MAX = 32  # recorded per host; further copies are refused only while the host has a session
TEXT_CHARACTERS_MAX = 64
NOTED_EVERY_MS = 20_000  # how often the time at which a copy was last seen is stored
REPORTED_MS = 3 * NOTED_EVERY_MS  # after that time
GONE_AFTER_MS = 900_000  # until then, it may only be rebooting


@dataclass(frozen=True)
class Origin:
    """Says where a host's daemon runs, and since when. Builds before 0.10 report only the address."""

    address: str = ""
    machine_id: str = ""
    started_unix_ms: int = 0

    @classmethod
    def of(cls, first_report: HostReport) -> Origin:
        address = "".join(filter(str.isprintable, first_report.address[:TEXT_CHARACTERS_MAX]))
        return cls(address, first_report.machine_id[:TEXT_CHARACTERS_MAX], first_report.started_unix_ms)

    def is_other_machine(self, other: Origin) -> bool:
        return bool(self.machine_id and other.machine_id) and self.machine_id != other.machine_id


def may_be_copy(session_origin: Origin, origin: Origin) -> bool:
    elsewhere = session_origin.address != origin.address or session_origin.is_other_machine(origin)
    return elsewhere and session_origin.started_unix_ms != origin.started_unix_ms


def known_copy(node: objects.Node, origin: Origin) -> objects.NodeCopy | None:
    """Finds a recorded copy by its machine id, or by its address if its machine id did not differ from the host's."""
    for copy in node.copies:
        if copy.machine_id == origin.machine_id if copy.machine_id else copy.address == origin.address != node.address:
            return copy
    return None


def plan_copy_seen(draft: Draft, node_id: str, origin: Origin, session_origin: Origin) -> None:
    """Records a copy. `session_origin` is where the host's session comes from, if it has one."""
    if (node := draft.store.get(objects.Node, node_id)) is None:
        return
    updated_node = draft.edit(node)
    if (copy := known_copy(updated_node, origin)) is None:
        if len(updated_node.copies) < COPIES_MAX:
            machine_id = origin.machine_id if origin.is_other_machine(session_origin) else ""
            updated_node.copies.add(address=origin.address, machine_id=machine_id, seen_unix_ms=draft.now_unix_ms)
    elif draft.now_unix_ms - copy.seen_unix_ms >= NOTED_EVERY_MS:
        copy.address = origin.address
        copy.seen_unix_ms = draft.now_unix_ms


def has_running_copy(node: objects.Node) -> bool:
    return any(copy.seen_unix_ms for copy in node.copies)


def has_calling_copy(node: objects.Node, now_unix_ms: int) -> bool:
    return any(copy.seen_unix_ms and now_unix_ms - copy.seen_unix_ms <= REPORTED_MS for copy in node.copies)


def plan_copies_gone(draft: Draft) -> None:
    """Marks the copies that are gone, and forgets those known only by address: the host may move there."""
    for node in draft.store.table(objects.Node).where(has_running_copy):
        copies = draft.edit(node).copies
        for copy in [copy for copy in copies if _is_gone(draft, node, copy)]:
            copy.seen_unix_ms = 0
            if not copy.machine_id:
                copies.remove(copy)


def _is_gone(draft: Draft, node: objects.Node, copy: objects.NodeCopy) -> bool:
    """Returns whether the copy was last seen long ago, or a new host has joined from its address since then."""
    join_times_unix_ms = (other.meta.created_unix_ms for other in same_address(draft.store, node, copy.address))
    return (
        draft.now_unix_ms - copy.seen_unix_ms > GONE_AFTER_MS or max(join_times_unix_ms, default=0) > copy.seen_unix_ms
    )


def copy_text(node: objects.Node) -> str:
    places = names_text([copy.address for copy in node.copies if copy.seen_unix_ms], "addresses")
    return f"another machine, at {places}, has the key of {node.meta.name} and gets no tasks"


def ambiguous_caller_text(node: objects.Node) -> str:
    name = node.meta.name
    return (
        f"two machines have the key of {name}, and the leader cannot tell which one asks. To remove {name}, run "
        f"`fairway host rm {name}` on a voter. On the copy, install this cluster's version of Fairway, and leave again"
    )


def copy_advice(name: str) -> str:
    return (
        "on the copy, run `fairway leave` and join it as a new host; if it is to take the place of the other, switch "
        f"that off for good and join with a token from `fairway host token create --replace {name}`. If the copy "
        "has run while the original was off, keep both disks: either may have the newer data"
    )
