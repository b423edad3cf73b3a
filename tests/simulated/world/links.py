"""Which host reaches which, and how fast. Everything that travels between hosts asks here."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from tests.simulated.world.hooks import SimulatedProvider
from tests.simulated.world.restic import Stored
from tests.simulated.world.simulation import Simulation
from tests.simulated.world.web import SimulatedWeb

if TYPE_CHECKING:
    from tests.simulated.world.host import Host

LATENCY_S = (0.0002, 0.001)


class Links:
    """`on_change`: called after each cut, repair, power cut or new address, for connections that wait for a path."""

    def __init__(self, simulation: Simulation) -> None:
        self.hosts: list[Host] = []
        self.on_change: list[Callable[[], None]] = []
        self.dropped_ports: set[int] = set()
        self.web = SimulatedWeb()
        self.repositories: defaultdict[str, Stored] = defaultdict(Stored)
        self.names: dict[str, list[str]] = {}  # of DNS
        self.programs: dict[str, bytes | None] = {}  # what those of `[join] addresses` print; None: it hangs
        self.announced: dict[Host, tuple[str, int]] = {}  # by mDNS
        self.provider = SimulatedProvider()
        self._simulation = simulation
        self._random = simulation.random("links")
        self._cut: set[tuple[str, str]] = set()
        self._slow_s: dict[str, float] = {}

    @property
    def whole(self) -> bool:
        return not (self._cut or self._slow_s or self.dropped_ports)

    @property
    def slow(self) -> bool:
        return bool(self._slow_s) or any(host.processor.slow for host in self.hosts)

    def host_at(self, address: str) -> Host | None:
        """Where hosts are in no sites; else see sites.py."""
        return next((host for host in self.hosts if host.address == address), None)

    def passes(self, source: Host, target: Host) -> bool:
        """In this direction."""
        if source.paused or target.paused:
            return False
        return source.powered and target.powered and (source.name, target.name) not in self._cut

    def latency_s(self, source: Host, target: Host) -> float:
        """Of one packet; drawn again each time."""
        usual_s = self._random.uniform(*LATENCY_S)
        if source is target or not self._slow_s:
            return usual_s
        slow_s = max(self._slow_s.get(source.name, 0.0), self._slow_s.get(target.name, 0.0))
        return usual_s + slow_s * self._random.uniform(0.75, 1.25)

    def partition(self, side: Iterable[Host], other: Iterable[Host] | None = None, *, one_way: bool = False) -> None:
        """Drops packets from `side` to `other` (default: all other hosts), and back unless `one_way`."""
        names = [host.name for host in side]
        others = [host.name for host in (self.hosts if other is None else other) if host.name not in names]
        self._cut |= {(name, far) for name in names for far in others}
        if not one_way:
            self._cut |= {(far, name) for name in names for far in others}
        self.changed(f"cut {' '.join(names)} {'->' if one_way else '<->'} {' '.join(others)}")

    def drop_port(self, port: int) -> None:
        """Drops all packets of TCP connections, and all probes, to this port, as a firewall on each host would."""
        self.dropped_ports.add(port)
        self.changed(f"port {port} is dropped")

    def slow_down(self, host: Host, seconds: float) -> None:
        """Each packet to or from the host takes about so much longer."""
        self._slow_s[host.name] = seconds
        self.changed(f"{host.name} has a latency of {seconds:.3f} s")

    def heal(self) -> None:
        self.dropped_ports.clear()
        self._cut.clear()
        self._slow_s.clear()
        self.changed("healed")

    def changed(self, what: str) -> None:
        self._simulation.note("links", what)
        for changed in list(self.on_change):
            changed()
