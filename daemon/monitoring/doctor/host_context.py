"""Bundles the components of a cluster host that the doctor inspects."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from daemon.agent.network.agent import NetworkAgent
from daemon.agent.usage.samples import VolumeSample
from daemon.leader.leadership import Leadership
from daemon.network.sites.agent import TunnelAgent
from daemon.node.config.sections import Config
from daemon.node.host.facts import Disk
from daemon.node.host.system import System
from daemon.node.host.view import HostView
from daemon.node.identity.identity import Identity
from daemon.node.identity.renewal import Renewal
from daemon.operations.backup.cluster.schedule import ScheduledBackups
from net.network import Network
from raft.member import Member
from runtime.runtime import Runtime


@dataclass(frozen=True)
class HostContext:
    """Holds one host's components. `member`, `leadership` and `backups` are None if it has no part in consensus."""

    identity: Identity
    system: System
    runtime: Runtime
    network: Network
    network_agent: NetworkAgent
    view: HostView  # the part of the cluster's state that the leader sends to this host
    renewal: Renewal  # renews the host's certificate
    backups: ScheduledBackups | None
    member: Member | None  # this host's Raft member
    leadership: Leadership | None
    address: Callable[[], str]
    connected: Callable[[], bool]  # whether it has a session with a leader
    volumes: Callable[[], Sequence[VolumeSample]] = tuple  # returns the latest samples
    tunnel: TunnelAgent | None = None
    config: Config | None = None
    disks: Callable[[], Sequence[Disk]] = tuple  # the same, including the disks of storage pools and bind mounts
