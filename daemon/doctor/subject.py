"""The parts of a host in a cluster that the doctor looks at."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from daemon.agent.network_agent import NetworkAgent
from daemon.backup.schedule import ScheduledBackups
from daemon.config.sections import Config
from daemon.host.system import System
from daemon.host.view import HostView
from daemon.identity.identity import Identity
from daemon.identity.renewal import Renewal
from daemon.leader.leadership import Leadership
from daemon.paths.tunnel_agent import TunnelAgent
from daemon.usage.samples import VolumeSample
from net.network import Network
from raft.member import Member
from runtime.runtime import Runtime


@dataclass(frozen=True)
class Subject:
    """One host; `member`, `leadership` and `backups` are None where it has no part in consensus."""

    identity: Identity
    system: System
    runtime: Runtime
    network: Network
    network_agent: NetworkAgent
    view: HostView
    renewal: Renewal
    backups: ScheduledBackups | None
    member: Member | None
    leadership: Leadership | None
    address: Callable[[], str]
    connected: Callable[[], bool]  # its session with a leader is there
    volumes: Callable[[], Sequence[VolumeSample]] = tuple  # as they were sampled last
    tunnel: TunnelAgent | None = None
    config: Config | None = None
