"""Several clusters in one simulation, whose hosts reach each other."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator, Mapping
from pathlib import Path

from proto.regions_pb2 import Region
from tests.simulated.judge.plans import compared_with_full_passes
from tests.simulated.world.cluster import STORY_LINES_MAX, Cluster
from tests.simulated.world.history import logged
from tests.simulated.world.links import Links
from tests.simulated.world.simulation import Simulation, as_lines, simulated


class World:
    """`world["eu"]` is a cluster named eu, with the hosts eu-1, eu-2 and so on. Each has its own folder and judge."""

    def __init__(self, simulation: Simulation, folder: Path, log: list[tuple[float, str, str]]) -> None:
        self.simulation = simulation
        self.links = Links(simulation)
        self.clusters: dict[str, Cluster] = {}
        self.sleep, self.wait = simulation.sleep, simulation.wait
        self._folder, self._log = folder, log

    def __getitem__(self, name: str) -> Cluster:
        return self.clusters[name]

    def add_cluster(self, name: str, hosts: int = 1, workers: int = 0, **settings: object) -> Cluster:
        """Steady. `settings`: sections of its daemons' configuration."""
        (self._folder / name).mkdir()
        cluster = Cluster(self.simulation, self._folder / name, self._log, self.links, name, **settings)
        self.clusters[name] = cluster
        for number in range(hosts + workers):
            cluster.add_host(worker=number >= hosts)
        cluster.wait_steady()
        return cluster

    def pair(self, inviting: str, joining: str, *options: str) -> None:
        """By the command line, with the same `options` on both sides."""
        token = self[inviting].fairway("region", "invite", "-q", *options).stdout.strip()
        self[joining].fairway("region", "join", token, *options)
        self.wait_state(inviting, joining, Region.STATE_ANSWERING)

    def pair_all(self, *options: str) -> None:
        for one, other in itertools.combinations(self.clusters, 2):
            self.pair(one, other, *options)

    def peer(self, here: str, there: str) -> Region | None:
        """What `here` has stored of `there`."""
        return self[here].store.table(Region).unique("name", there)

    def wait_state(self, here: str, there: str, state: int) -> float:
        what = f"in {here}, {there} has {Region.State.Name(state)}"
        return self[here].wait_stored(lambda: (self.peer(here, there) or Region()).state == state, what)

    def cut_off(self, name: str) -> None:
        """The region runs on, and reaches no other until `links.heal()`."""
        self.links.partition(self[name].hosts)

    def go_dark(self, name: str) -> None:
        """Cuts the power of all its hosts, until the cluster's `make_whole()`."""
        for host in self[name].hosts:
            host.cut_power()

    def story(self) -> list[str]:
        return as_lines(sorted([*self.simulation.trace, *self._log], key=lambda event: event[0]))


@contextlib.contextmanager
def simulated_world(seed: int, folder: Path, hosts: Mapping[str, int]) -> Iterator[World]:
    """`hosts`: how many voters each cluster has, by its name."""
    with simulated(seed) as simulation, logged(simulation) as log, compared_with_full_passes():
        world = World(simulation, folder, log)
        try:
            for name, count in hosts.items():
                world.add_cluster(name, count)
            yield world
            for cluster in world.clusters.values():
                cluster.judge.finish()
            simulation.sleep(0)
        except Exception as error:
            error.add_note("\n".join([f"seed {seed}; the last that happened:", *world.story()[-STORY_LINES_MAX:]]))
            raise
        finally:
            simulation.ending = True
