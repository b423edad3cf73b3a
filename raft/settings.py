"""Defines the limits and intervals of a Raft member. Names end with their units."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from proto.rules.levels import FEATURE_LEVEL
from proto.rules.paths import AddressOf, as_given


@dataclass(frozen=True)
class Peer:
    """Identifies a member and its address, which is an IP address or a host name."""

    node_id: str
    address: str
    port: int
    # A random id of the member's log. Its vote counts only while it has this log; 0 matches any.
    log_id: int = field(default=0, compare=False)


@dataclass(frozen=True)
class RaftSettings:
    """Configures one member. All members of a cluster must use the same intervals."""

    state_folder: Path  # holds cluster.sqlite; created with mode 0700
    node_id: str
    listen_address: str
    port: int
    bootstrap: bool = False  # makes this the first member of a new cluster; ignored if state exists
    advertise_address: str = ""  # where the others reach this member; empty: its source address
    address_of: AddressOf = as_given  # maps a peer's address to the one to dial; called in the Raft thread
    # The newest version of the stored data and commands that this build supports; only tests change it.
    feature_level: int = FEATURE_LEVEL

    heartbeat_ms: int = 100
    election_ms_min: int = 1000
    election_ms_max: int = 2000
    leader_silence_ms_max: int = 1500  # a leader steps down after this long without replies from a majority
    notice_ms: int = 20  # the longest delay before every follower is sent a new entry or commit index

    transaction_bytes_max: int = 2 * 1024 * 1024
    proposals_waiting_max: int = 4096
    gather_ms_max: int = 10  # batching delay of requests, used only while earlier ones are in flight
    proposals_turn_max: int = 512  # proposals that one iteration (turn) of the Raft loop appends
    applied_turn_max: int = 1024  # entries applied in one iteration of the Raft loop
    append_bytes_max: int = 256 * 1024  # size of the entries in one message, unless one entry alone is larger
    append_window_bytes: int = 4 * 1024 * 1024  # sent to one peer and not acknowledged yet
    append_window_entries: int = 4096
    log_entries_kept_max: int = 4096  # entries left after compaction; a member further behind gets a snapshot
    log_bytes_kept_max: int = 8 * 1024 * 1024
    state_flush_ms: int = 1000  # the longest delay before applied changes are written to the database's tables
    state_flush_objects: int = 2048
    snapshot_chunk_bytes: int = 512 * 1024
    snapshot_bytes_max: int = 512 * 1024 * 1024
    snapshot_resend_ms: int = 10_000  # without an answer to a chunk the snapshot begins again

    frame_bytes_max: int = 4 * 1024 * 1024
    outbox_bytes_max: int = 16 * 1024 * 1024  # queued for sending to one peer
    inbox_bytes_max: int = 16 * 1024 * 1024  # received but not yet processed
    connect_ms_max: int = 2000
    reconnect_ms_min: int = 100
    reconnect_ms_max: int = 1000
    dial_idle_ms_max: int = 30_000  # idle timeout of a connection to a non-member
    connection_silence_ms_max: int = 5000
    connections_max: int = 64
    newcomers_address_max: int = 8  # connections from one address that have not finished the TLS handshake
    handover_changes_max: int = 50_000  # the most store changes that the Raft thread queues for the main thread

    @property
    def quiet_heartbeat_ms(self) -> float:
        """Returns the heartbeat interval for when every member is caught up and responding.

        It is below the three heartbeats after which a disconnected leader counts as gone, and fits several times into
        every timeout.
        """
        longest_ms = min(2.5 * self.heartbeat_ms, self.election_ms_min / 4, self.leader_silence_ms_max / 4)
        return max(longest_ms, self.heartbeat_ms)

    def __post_init__(self) -> None:
        if not 3 * self.heartbeat_ms < self.election_ms_min < self.election_ms_max:
            raise ValueError("raft: wanted 3 * heartbeat_ms < election_ms_min < election_ms_max")
        if not self.heartbeat_ms < self.leader_silence_ms_max:
            raise ValueError("raft: wanted heartbeat_ms < leader_silence_ms_max")
        if self.transaction_bytes_max + 65536 > self.frame_bytes_max:
            raise ValueError("raft: a frame must hold the largest transaction and 64 KiB")
