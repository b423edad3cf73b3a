"""Gives each volume of this host its role, renews their leases, and opens them for tasks."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable

import grpc
import trio

from daemon.agent.session.connection import Leader
from daemon.agent.task_volumes import TaskVolume
from daemon.errors import Refused
from daemon.orchestration.state.claims import copy_on, is_leased
from daemon.rpc.relay import host_method, relay
from daemon.volumes.primary import LOOK_S, Primary, usable
from daemon.volumes.role import RETRY_S, Copy, Host, Role, Signal, words
from proto.objects_pb2 import Volume
from proto.storage_pb2 import RenewClaimsReply, RenewClaimsRequest
from storage import fence
from storage.errors import StorageFailure

logger = logging.getLogger(__name__)

RENEW_S_MAX = 1.0
RENEWALS_A_LEASE_MIN = 6
ANSWER_S_MAX = 2.0


class VolumeKeeper:
    def __init__(self, host: Host, leader: Callable[[], Leader | None]) -> None:
        self.host = host
        self._leader = leader
        self._changed = Signal()
        self._claimed = Signal()
        self._wanted: dict[str, Volume] = {}

    def changed(self) -> None:
        """The view has."""
        self._changed.set()

    async def open(self, task_id: str, volume: Volume, progress: Callable[[str], None]) -> TaskVolume:
        """It stays mounted until nothing of the task is left. Raises StorageFailure."""
        name = f"volume {volume.meta.name}"
        try:
            role = await usable(self.host, volume.meta.id, lambda: progress(f"waits for {name}"))
            return TaskVolume((await role.open(task_id)).data, role.volume)
        except (StorageFailure, OSError) as error:
            raise StorageFailure(f"{name}: {error}") from error

    async def run(self) -> None:
        """Until cancelled."""
        host, seen = self.host, None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(host.disks.run, self._wake_all)
            nursery.start_soon(self._renew)
            while True:
                changed = self._changed.next
                versions = host.view.version("volume"), host.view.version("copy")
                if host.view.complete and versions != seen:  # a saved view may ask for what has long been done
                    seen = versions
                    self._follow(nursery)
                held = [(name, hold) for name, hold in host.holds.items() if hold.tasks and name in host.roles]
                for volume_id, hold in held:
                    if not all(map(host.has_task, hold.tasks)):
                        host.roles[volume_id].changed.set()
                with trio.move_on_after(RETRY_S) if held else contextlib.nullcontext():
                    await changed.wait()

    def _wake_all(self) -> None:
        for role in self.host.roles.values():
            role.changed.set()

    def _follow(self, nursery: trio.Nursery) -> None:
        host = self.host
        known = (*host.view.copies, *host.view.volumes)
        self._wanted = {volume.meta.id: volume for volume in known if volume.HasField("claim")}
        for volume_id in self._wanted.keys() | host.roles.keys() | host.holds.keys():
            role, volume = host.roles.get(volume_id), self._wanted.get(volume_id)
            if role is None:
                host.roles[volume_id] = Role(host, Volume(meta={"id": volume_id}))  # type: ignore[arg-type]
                nursery.start_soon(self._keep, volume_id)
            elif volume is None or self._key(volume) != self._key(role.volume):
                role.scope.cancel()
            elif volume.meta.version != role.volume.meta.version:
                role.volume = volume
                role.changed.set()
                if volume.claim.lease_ms and role.hold.until_s is None:
                    self._claimed.set()

    def _key(self, volume: Volume) -> tuple[object, ...]:
        """A role lasts as long as this is the same."""
        copy = copy_on(volume, self.host.node_id)
        return volume.node_id, volume.claim.number, copy and (copy.id, copy.discard)

    def _is_own(self, volume_id: str) -> bool:
        return volume_id in self._wanted and self._wanted[volume_id].node_id == self.host.node_id

    async def _keep(self, volume_id: str) -> None:
        """One role after the other."""
        host = self.host
        while True:
            if not self._is_own(volume_id):
                await self._let_go(host.roles[volume_id])
            if (volume := self._wanted.get(volume_id)) is None:
                break
            before = host.roles[volume_id]
            role = host.roles[volume_id] = (Primary if self._is_own(volume_id) else Copy)(host, volume)
            before.changed.set()
            self._claimed.set()
            with role.scope:
                await role.run()
            await role.end_operations()
        del host.roles[volume_id]
        host.reports.forget_volume(volume_id)

    async def _let_go(self, role: Role) -> None:
        """Unmounts a volume whose claim is not this host's, once its tasks are gone."""
        holds = self.host.holds
        while (hold := holds.get(role.id)) is not None and not self._is_own(role.id):
            try:
                if hold.leased:
                    holds.renew({role.id: 0.0})
                if any(map(self.host.has_task, hold.tasks)):
                    await trio.sleep(LOOK_S)
                    continue
                if isinstance(role, Primary):
                    with contextlib.suppress(StorageFailure):  # its mounts go all the same
                        await role.driver.unmount()
                await holds.drop(role.id)
            except Exception as error:
                logger.warning("volume %s: %s", role.id, words(error))
                await trio.sleep(RETRY_S)

    async def _renew(self) -> None:
        while True:
            claimed = self._claimed.next
            roles = [each for each in self.host.roles.values() if isinstance(each, Primary) and is_leased(each.volume)]
            wait_s = min((each.volume.claim.lease_ms / 1000 / RENEWALS_A_LEASE_MIN for each in roles), default=None)
            try:
                await self._ask(roles)
            except (grpc.aio.AioRpcError, Refused):
                wait_s = LOOK_S
            except Exception as error:
                logger.warning("leases of volumes cannot be renewed: %s", words(error))
            with trio.move_on_after(min(wait_s, RENEW_S_MAX)) if wait_s else contextlib.nullcontext():
                await claimed.wait()

    async def _ask(self, roles: list[Primary]) -> None:
        if not roles:
            return
        if (leader := self._leader()) is None:
            raise Refused("no leader is known")
        request = RenewClaimsRequest(claims={each.id: each.report.claim for each in roles})
        channel, sent_s = self.host.peers.channel(leader.node_id, leader.address, leader.api_port), fence.now_s()
        reply: RenewClaimsReply = await relay(channel, host_method("RenewClaims"), request, timeout=ANSWER_S_MAX)
        renewed = [each for each in roles if each.id in reply.lease_ms and not each.scope.cancel_called]
        for each in renewed:
            if not each.leased:
                each.changed.set()
        self.host.holds.renew({each.id: sent_s + reply.lease_ms[each.id] / 1000 for each in renewed})
        for each in renewed:
            each.limit_operations()
        if renewed:
            await self.host.holds.arm()
