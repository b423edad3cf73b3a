"""A user who runs random commands and meets random faults."""

from __future__ import annotations

import contextlib
import re
from collections import Counter
from pathlib import Path

import trio

from daemon.node.errors import Refused
from daemon.state import lookup
from daemon.state.claims import has_held_data
from daemon.state.data_changes import service_data_warnings
from daemon.state.draft import Draft
from daemon.workloads.commands.services import plan_remove_app, plan_remove_service, plan_scale
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.process import durable
from proto.storage_pb2 import Storage
from spec.volumes.storage import BLOCK, MEMORY, settled
from spec.volumes.trash import in_trash
from tests.daemon.cluster_model import app_spec, service_spec
from tests.daemon.plans import run_plan, transaction_of
from tests.volumes.model.cluster import LEASE_MS, VolumeCluster, volume_cluster
from tests.volumes.model.expectations import Expectations

_IMAGE = {"driver": "image", "size_bytes": 300 << 20}
_COPIES = {"copies": 1, "interval_ms": 86_400_000, "lease_ms": LEASE_MS}  # copied whenever a task stops
STORAGES = {
    "plain": Storage(),
    "owned": Storage(driver="local", owner="7:7"),
    "ext4": Storage(driver="image", size_bytes=32 << 20),
    "xfs": Storage(**_IMAGE, file_system="xfs"),
    "btrfs": Storage(**_IMAGE, file_system="btrfs"),
    "btrfs with a copy": Storage(**_IMAGE, **_COPIES),
    "xfs with a copy": Storage(**_IMAGE, **_COPIES, file_system="xfs"),
    "ext4 with a copy": Storage(**_IMAGE, **_COPIES, file_system="ext4"),
    "memory": Storage(driver=MEMORY, size_bytes=8 << 20),
    "block": Storage(driver=BLOCK),
}
APPS = ("a", "b", "c")
WEIGHTS = {
    "deploy": 8,
    "rename": 5,
    "toggle_stateful": 5,
    "scale": 10,
    "remove_service": 1,
    "remove_volume": 3,
    "down": 4,
    "import_volume": 6,
    "export": 6,
    "move": 8,
    "snapshot": 8,
    "restore_snapshot": 5,
    "convert": 4,
    "prune": 3,
    "back_up": 2,
    "restore_cluster": 2,
    "lose_disk": 2,
    "lose_folder": 3,
    "power_cut": 5,
}


class User(Expectations):
    def __init__(self, cluster: VolumeCluster, seed: int) -> None:
        super().__init__(cluster, seed)
        self.log = ["start"]
        self._declared: dict[str, dict] = {}  # by app: its Compose file
        self._backup = cluster.backup(), {}

    async def step(self) -> None:
        (kind,) = self.random.choices([*WEIGHTS], [*WEIGHTS.values()])
        self.log.append(kind)
        try:
            if await getattr(self, kind)() is False:
                self.log.pop()
                return
            self.done[kind] += 1
        except Refused as refused:
            self._note(f"refused: {refused}")
            self.done["refused"] += 1
        await self.check()

    def _note(self, *words: object) -> None:
        self.log[-1] += "".join(f" {each}" for each in words)

    # Apps.

    def _volume(self, suits=lambda volume: True) -> str | None:
        names = [name for name, each in self.cluster.volumes.items() if each.node_id and suits(each)]
        self._note(name := self.random.choice(names) if names else None)
        return name

    def _service(self) -> objects.Service | None:
        services = sorted(self.cluster.store.table(objects.Service), key=lambda each: each.app)
        return self.random.choice(services) if services else None

    async def deploy(self, app: str = "", **changes) -> None:
        app = app or self.random.choice(APPS)
        if not any(each.app == app for each in self.cluster.volumes.values()):
            storage = self.random.choice([*STORAGES, "plain", "btrfs"])
            self._declared[app] = {"service": "db", "key": "data", "stateful": False, "replicas": 1, "storage": storage}
        file = self._declared[app] = self._declared[app] | changes
        self._note(app, file)
        spec = service_spec(file["replicas"], **({"stateful": {"unordered": True}} if file["stateful"] else {}))
        target = "/dev/data" if file["storage"] == "block" else "/data"
        spec.container.mounts.add(kind=objects.Mount.KIND_VOLUME, source=file["key"], target=target)
        made = app_spec(app, [file["key"]], **{file["service"]: spec})
        if file["storage"] != "plain":
            made.volumes[file["key"]].storage.CopyFrom(STORAGES[file["storage"]])
        before = self._mounted(app)
        try:
            reply = self.cluster.deploy(made)
        except Refused as refused:
            if "fairway volume convert" not in refused.message:
                raise
            self.cluster.change(f"{app}/{file['key']}", convert=STORAGES[file["storage"]])
            await self.cluster.settle()
            reply = self.cluster.deploy(made)
        await self._check_told(app, before, [*reply.warnings])

    async def rename(self) -> None:
        key, names = self.random.choice([("key", ("data", "files")), ("service", ("db", "store"))])
        await self.deploy(**{key: self.random.choice(names)})

    async def toggle_stateful(self) -> None:
        app = self.random.choice(APPS)
        await self.deploy(
            app, stateful=not self._declared.get(app, {}).get("stateful"), replicas=self.random.randint(1, 2)
        )

    async def convert(self) -> bool | None:
        """Changes the driver in the file, and does what the refusal says."""
        app, kinds = self.random.choice(APPS), [each for each in STORAGES if each not in (MEMORY, BLOCK)]
        before = self._declared.get(app)
        if before is None or before["storage"] not in kinds:
            return False
        try:
            return await self.deploy(app, storage=self.random.choice(kinds))
        except Refused:
            self._declared[app] = before
            raise

    async def scale(self, service: objects.Service | None = None, replicas: int | None = None) -> bool | None:
        if (service := service or self._service()) is None:
            return False
        replicas = self.random.randint(0, 2) if replicas is None else replicas
        self._note(service.app, replicas)
        after, builder = run_plan(plan_scale, Draft(self.cluster.store, 0, str), service, replicas)
        before, warnings = self._mounted(service.app), service_data_warnings(self.cluster.store, after)
        if len(builder):
            self.cluster.apply(builder)
        return await self._check_told(service.app, before, warnings)

    @contextlib.asynccontextmanager
    async def _stopped(self, name: str):
        """Scales the app of a volume to 0 for a while."""
        app = self.cluster.volumes[name].app
        services = [each for each in self.cluster.store.table(objects.Service) if each.app == app]
        for service in services:
            await self.scale(service, 0)
        yield
        for service in services:
            await self.scale(lookup.find_service(self.cluster.store, service.meta.id), service.spec.replicas)

    async def remove_service(self) -> bool | None:
        if (service := self._service()) is None:
            return False
        self._note(service.app)
        self.cluster.apply(transaction_of(plan_remove_service, Draft(self.cluster.store, 0, str), service))
        return None

    async def down(self, app: str = "", volumes: bool = False) -> None:
        volumes = volumes or self.random.random() < 0.6
        request = control.RemoveAppRequest(app=app or self.random.choice(APPS), volumes=volumes)
        self._note(request.app, "--volumes" * request.volumes)
        if len(
            builder := transaction_of(
                plan_remove_app, Draft(self.cluster.store, self.cluster.now_unix_ms, str), request
            )
        ):
            self.cluster.apply(builder)
        own = (each for each in self.cluster.volumes.values() if each.app == request.app and not in_trash(each))
        self._removed |= {each.meta.id for each in own if request.volumes}

    # Volumes.

    async def remove_volume(self) -> bool | None:
        if (name := self._volume(in_trash) or self._volume()) is None:
            return False
        self.cluster.change(name, remove=True, force=True)
        self._removed.add(self.cluster.volumes[name].meta.id)
        return None

    async def import_volume(self) -> bool | None:
        if (name := self._volume(lambda volume: volume.storage.driver != BLOCK)) is None:
            return False
        async with self._stopped(name):
            await self.cluster.fill(name, files := self._new_file() | self._new_file())
            self.expect(self.cluster.volumes[name].meta.id, files)
            if self.random.random() < 0.3:
                await self._reboot(self.cluster.machines[self.cluster.volumes[name].node_id])
        return None

    async def export(self) -> bool | None:
        if (name := self._volume(lambda volume: volume.storage.driver != BLOCK)) is None:
            return False
        return await self.check_volume(name)

    async def move(self) -> bool | None:
        if (name := self._volume(lambda volume: volume.storage.driver not in (MEMORY, BLOCK))) is None:
            return False
        others = [each for each in self.cluster.up if each.node_id != self.cluster.volumes[name].node_id]
        self._note(target := self.random.choice(others).name)
        self.cluster.change(name, move=target)
        return None

    async def snapshot(self) -> bool | None:
        if (name := self._volume(lambda volume: volume.storage.file_system == "btrfs")) is None:
            return False
        volume_id = self.cluster.volumes[name].meta.id
        if len(known := self.snapshots[volume_id]) > 2:
            self.cluster.change(name, remove_snapshot=(oldest := next(iter(known))))
            del known[oldest]
        else:
            self.cluster.change(name, snapshot=(snapshot := f"snapshot-{next(self._numbers)}"))
            known[snapshot] = self.files[volume_id]
        return None

    async def restore_snapshot(self) -> bool | None:
        if (name := self._volume(lambda volume: self.snapshots[volume.meta.id])) is None:
            return False
        volume_id = self.cluster.volumes[name].meta.id
        async with self._stopped(name):
            self.cluster.change(name, restore=(snapshot := self.random.choice([*self.snapshots[volume_id]])))
            self.expect(volume_id, self.snapshots[volume_id][snapshot])
            await self.cluster.settle()
        return None

    async def prune(self) -> None:
        for machine in self.cluster.up:
            self._note(await self.cluster.on_host(machine.node_id, lambda machine: machine.prune()))

    # Faults.

    async def _cut(self, machine) -> None:
        self._note("cut", machine.name)
        await self.cluster.cut(machine, commit_journal=self.random.random() < 0.5)
        for volume in self.cluster.volumes.values():
            if volume.storage.driver == MEMORY and volume.node_id == machine.node_id:
                self.expect(volume.meta.id, {})

    async def _reboot(self, machine) -> None:
        await self._cut(machine)
        await self.cluster.boot(machine)
        await self.check()

    async def power_cut(self) -> None:
        """Often in the middle of a move or a conversion, and sometimes for longer than the leases."""
        cluster, machine = self.cluster, self.random.choice(self.cluster.up)
        if name := self._volume(lambda volume: volume.storage.driver not in (MEMORY, BLOCK)):
            storage = settled(STORAGES[self.random.choice(["ext4", "btrfs", "plain"])])
            change = self.random.choice([{}, {"move": machine.name}, {"convert": storage}])
            self._note(*change)
            machine = self.random.choice([machine, cluster.machines[cluster.volumes[name].node_id]])
            with contextlib.suppress(Refused):
                cluster.change(name, **change)
            for _ in range(self.random.randrange(40)):
                await cluster.round()
        await self._cut(machine)
        if self.random.random() < 0.5:
            self._note("for long")
            await cluster.outlast_leases()
            await self.check()
        await cluster.boot(machine)

    async def lose_disk(self) -> None:
        cluster, machine = self.cluster, self.random.choice(self.cluster.up)
        await self._cut(machine)
        machine.lose_disk()
        await cluster.boot(machine)
        await self.check()
        for name, volume in cluster.volumes.items():
            if (
                volume.node_id == machine.node_id
                and has_held_data(volume)
                and volume.storage.driver not in (MEMORY, BLOCK)
            ):
                await self._check_missing(name)
        await self.prune()
        await self._cut(machine)
        await cluster.boot(machine)
        await self._until_found()

    async def lose_folder(self) -> bool | None:
        """While the daemon runs. It comes back, or the user starts empty."""
        cluster = self.cluster
        if (
            name := self._volume(lambda each: each.storage.driver not in (MEMORY, BLOCK) and has_held_data(each))
        ) is None:
            return False
        volume = cluster.volumes[name]
        if volume.storage.copies:
            return False
        folder = cluster.machines[volume.node_id].pool / volume.meta.id
        async with self._stopped(name):
            durable.rename(folder, away := folder.parent.with_name(f"away-{next(self._numbers)}"))
        await self.check()
        await self._check_missing(name)
        await self.prune()
        if self.random.random() < 0.7:
            durable.rename(away, folder)
        else:
            await cluster.until(lambda: not cluster.volumes[name].HasField("search"))
            self.reset(name)
        return await self._until_found()

    async def _check_missing(self, name: str) -> None:
        try:
            files = await self.cluster.export(name, live=True)
        except Refused as refused:
            assert "missing" in refused.message, refused
        else:
            raise AssertionError(f"the export of {name} has {files}, although its data are missing")

    def reset(self, name: str) -> None:
        self._note("reset", name)
        self.cluster.change(name, reset=True)
        self.expect(volume_id := self.cluster.volumes[name].meta.id, {})
        self.snapshots[volume_id].clear()

    async def _until_found(self) -> None:
        await self.cluster.until(
            lambda: [name for name, each in self.cluster.volumes.items() if each.HasField("search")]
        )

    async def back_up(self) -> None:
        self._backup = self.cluster.backup(), {**self._declared}

    async def restore_cluster(self) -> bool | None:
        """Hosts join one by one, and the user prunes after each. The data are those from before the restore."""
        cluster = self.cluster
        if not self._backup[1]:
            return False
        await cluster.restore(self._backup[0])
        self._declared, self._ids = {**self._backup[1]}, {}
        for volume in cluster.volumes.values():
            self._failovers.add((volume.meta.id, volume.failover.unix_ms))
            removed = volume.meta.id in self._removed
            if volume.storage.driver == MEMORY or removed or (volume.storage.driver == BLOCK and not volume.node_id):
                self.expect(volume.meta.id, {})
                self.snapshots[volume.meta.id].clear()
        for machine in self.random.sample([*cluster.machines.values()], len(cluster.machines)):
            await cluster.boot(machine)
            await self.check(write=False)
            await self.prune()
        for name, volume in cluster.volumes.items():
            if volume.HasField("search"):
                if volume.meta.id not in self._removed and (way := re.search(r"(host-\d) --force", cluster.why(name))):
                    cluster.change(name, move=way[1], force=True)
                else:
                    assert not self.files[volume.meta.id], f"the data of {name} were not found"
                    self.reset(name)
            self._removed.discard(volume.meta.id)
        await self.check()
        await self.check_all()
        return await self.back_up()


def run_steps(folder: Path, seed: int, steps: int) -> Counter[str]:
    """How often each kind of step was done. A seed fixes the user's choices, but not the timing of the hosts."""

    async def main() -> Counter[str]:
        async with volume_cluster(folder) as cluster:
            user = User(cluster, seed)
            try:
                while len(user.log) <= steps:
                    await user.step()
                await user.check_all()
            except BaseException:
                print(f"seed {seed}, step {len(user.log)}:", *user.log[-25:], sep="\n")  # noqa: T201
                raise
            return user.done

    return trio.run(main)
