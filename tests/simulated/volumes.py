"""Apps with volumes on a simulated cluster, and the records that their tasks write."""

from __future__ import annotations

import itertools
import json
import tarfile
from typing import Any

from proto import objects_pb2 as objects
from proto.storage_pb2 import Claim
from spec.volumes.storage import full_name
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.disks.writers import RECORDS, Record, parse_records
from tests.simulated.world.host import Host

INTERVAL_S = 10.0


def image(filesystem: str, **more: Any) -> dict[str, Any]:
    return {"driver": "image", "x-fairway": {"size": "300m", "filesystem": filesystem, **more}}


def compose(app: str, volumes: dict[str, Any], **service: Any) -> str:
    """One service `s`, with each volume at /NAME."""
    mounts = [f"{name}:/{name}" for name in volumes]
    spec = {"image": "static-web:1", "entrypoint": ["sleep", "infinity"], "init": True, "volumes": mounts, **service}
    return json.dumps({"name": app, "services": {"s": spec}, "volumes": volumes})


def stored_volumes(cluster: Cluster) -> dict[str, objects.Volume]:
    return {full_name(each): each for each in cluster.store.table(objects.Volume)}


class Data:
    """A volume, by its name APP/NAME."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.name = name
        self.id = stored_volumes(cluster)[name].meta.id
        self._cluster = cluster

    @property
    def volume(self) -> objects.Volume:
        return self._cluster.store.get(objects.Volume, self.id)

    @property
    def home(self) -> Host:
        return self._host(self.volume.node_id)

    @property
    def copies(self) -> list[Host]:
        """The complete ones."""
        return [self._host(each.node_id) for each in self.volume.copies if each.taken_unix_ms and not each.discard]

    def other(self, *hosts: Host) -> Host:
        """Neither its home nor one of these."""
        return next(each for each in self._cluster.hosts if each not in (self.home, *hosts))

    def written(self, *hosts: Host) -> list[Record]:
        """By tasks on these hosts or on any, in order. Fails where two tasks have written at once."""
        records = (each for host in hosts or self._cluster.hosts for each in host.disks.written)
        found = sorted((each for each in records if each.volume_id == self.id), key=lambda each: each.at_s)
        turns = [key for key, _ in itertools.groupby(found, lambda each: (each.fence, each.task_id))]
        assert len(turns) == len({*turns}), f"{self.name} had two writers at once"
        assert [fence for fence, _ in turns] == sorted(fence for fence, _ in turns), "an old claim has written"
        return found

    def writers(self) -> int:
        return len({each.task_id for each in self.written()})

    def records(self) -> list[Record]:
        """What it has now."""
        return self.home.disks.records(self.id)

    def exported(self, *options: str) -> list[Record]:
        path = self._cluster.folder / "export.tar"
        self._cluster.fairway("volume", "export", self.name, str(path), *options)
        with tarfile.open(path) as archive:
            return parse_records(archive.extractfile(f"./{RECORDS}").read().decode())

    def wait_write(self, *hosts: Host) -> Record:
        """The next one by a task on these hosts, or on any."""
        disks, since_s = [host.disks for host in hosts or self._cluster.hosts], self._cluster.simulation.now_s

        def has_written() -> bool:
            recent = (itertools.takewhile(lambda one: one.at_s > since_s, reversed(each.written)) for each in disks)
            return any(one.volume_id == self.id for one in itertools.chain(*recent))

        self._cluster.wait(has_written, f"a task writes to {self.name}")
        return self.written()[-1]

    def wait_copied(self) -> None:
        def copied() -> bool:
            volume = self.volume
            moving = volume.claim.state != Claim.STATE_ACTIVE or volume.HasField("move")
            return not moving and len(self.copies) == volume.storage.copies

        self._cluster.wait_stored(copied, f"{self.name} has its copies")

    def move(self, host: Host) -> None:
        """Returns when a task writes there."""
        self._cluster.fairway("volume", "move", self.name, host.name)
        self.wait_write(host)
        self.wait_copied()

    def _host(self, node_id: str) -> Host:
        return self._cluster[self._cluster.store.get(objects.Node, node_id).meta.name]


def replicated(cluster: Cluster, home: Host, filesystem: str = "btrfs") -> Data:
    """Deploys the app `db`, whose task writes on `home` to a volume with a copy on a follower."""
    others = [host for host in (*cluster.followers(), cluster.wait_leader()) if host is not home]
    for host in others:
        cluster.fairway("node", "cordon", host.name)
    cluster.load_image()
    volume = image(filesystem, copies=1, interval=f"{INTERVAL_S:g}s")
    cluster.deploy(compose("db", {"data": volume}, **{"x-fairway": {"stateful": True}}), "--detach")
    cluster.wait_serving("db/s", 1)
    data = Data(cluster, "db/data.1")
    for host in others:
        cluster.fairway("node", "activate", host.name)
        data.wait_copied()
    cluster.sleep(INTERVAL_S * 0.7)  # the copy has some of the records
    assert (data.home, data.copies) == (home, others[:1])
    return data
