"""Defines a Raft member's status: its role, term, leader, progress and last contact with each peer."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Literal

Role = Literal["leader", "follower", "candidate", "learner", "stopped"]


@dataclass(frozen=True)
class PeerStatus:
    """Describes another member as this one sees it."""

    node_id: str
    last_heard_ms: int  # milliseconds since its last message; -1: none since this member started
    lag_entries: int  # log entries it has not acknowledged; -1 where this member does not lead
    connected: bool


@dataclass(frozen=True)
class RaftStatus:
    """Describes one member at one moment."""

    role: Role = "stopped"
    term: int = 0
    leader_id: str | None = None
    commit_index: int = 0
    applied_revision: int = 0
    quorum: bool = False  # it leads and a majority has replied recently, or it follows a live leader
    voters: tuple[str, ...] = ()
    peers: tuple[PeerStatus, ...] = ()
    last_leader_heard: float = 0.0  # when a leader's last message arrived, by clock.monotonic_s(); 0: never
    lost_logs: tuple[str, ...] = ()  # on a leader, the voters that lost their disk and must be removed and re-added
    error: str = ""  # why it stopped taking part; empty while it is healthy
    disk_full: bool = False  # the cause is a full disk; it resumes by itself once there is space
    damaged: bool = False  # the cause is corrupt state; it needs a new log

    @property
    def lacks_state(self) -> bool:
        """Returns whether the member's state is damaged, or its log is new and no leader has filled it yet."""
        return self.damaged or (self.role == "learner" and not self.voters)

    @property
    def leads_alone(self) -> bool:
        return self.role == "leader" and len(self.voters) == 1 and not self.error

    def majority_silent_s(self) -> float:
        """Returns how long ago a leader last had replies from a majority, or 0 on other members.

        A leader keeps its role for a while after it loses contact.
        """
        ages_ms = (peer.last_heard_ms for peer in self.peers if peer.node_id in self.voters)
        sorted_ages_s = [
            0.0,
            *sorted(age_ms / 1000 for age_ms in ages_ms if age_ms >= 0),
            *[math.inf] * len(self.voters),
        ]
        return sorted_ages_s[len(self.voters) // 2] if self.role == "leader" else 0.0

    def summary(self) -> tuple[object, ...]:
        """Returns the fields whose changes `Member.role_changes` reports."""
        return (self.role, self.term, self.leader_id, self.quorum, self.voters, self.error)
