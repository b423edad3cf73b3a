"""Defines what a feature of the daemon, such as backups or routes, adds to a host."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field

from daemon.access.dispatch import Interceptor
from daemon.access.exchange import Exchange
from daemon.leader.leadership import TermLoops
from daemon.node.metrics import Collector


@dataclass(frozen=True)
class Feature:
    """Lists a feature's loops and hooks. Handlers have methods named like RPCs (daemon/node/rpc/service.py)."""

    # These run with `nursery.start`, so the host's startup waits until each has reported that it is ready.
    starts: Sequence[Callable[..., Awaitable[None]]] = ()
    vital_loops: Sequence[Callable[[], Awaitable[None]]] = ()  # an error in one ends the daemon
    # By name. These are restarted after an error.
    background_loops: Mapping[str, Callable[[], Awaitable[None]]] = field(default_factory=dict)
    leader_loops: TermLoops = lambda _: ()  # run while this host leads
    view_listeners: Sequence[Callable[[], None]] = ()  # called whenever the host's local copy of the state changes
    host_handlers: Sequence[object] = ()  # of the Host API, which hosts call on each other
    control_handlers: Sequence[object] = ()  # of the control API, which operators call
    interceptors: Sequence[Interceptor] = ()  # of the control API; the first feature's is the outermost
    # Handlers that exchange a credential for a certificate, by the kind of credential in ExchangeRequest.
    exchanges: Mapping[str, Exchange] = field(default_factory=dict)
    metrics: Sequence[Collector] = ()
