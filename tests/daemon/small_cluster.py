"""A cluster of one voter for tests: identity on disk, its objects in a store, no raft."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

from daemon.node.config.sections import Config, HostConfig
from daemon.node.errors import Refused
from daemon.node.identity.authority import cluster_of, open_authority
from daemon.node.identity.certificates import CertificateAuthority
from daemon.node.identity.identity import Identity
from daemon.node.identity.tokens import create
from daemon.node.ids import new_id
from daemon.operations.join.initialise import initialise
from daemon.operations.join.registration import Registration
from daemon.state.draft import Draft, Plan
from net.addresses import tunnel_mac
from proto import control_pb2, host_pb2
from proto import objects_pb2 as objects
from proto.formats.authorities import ca_fingerprint
from proto.process.sockets import Sockets
from proto.store_pb2 import TransactionResult
from raft.store import Store
from raft.transaction import TransactionBuilder
from tests.daemon.plans import run_plan

HOUR_MS = 3_600_000
ADDRESS = "127.0.0.1"


def now_unix_ms() -> int:
    return time.time_ns() // 1_000_000


def config_in(folder: Path, name: str = "", address: str = "") -> Config:
    host = HostConfig(name=name, state_folder=folder / "state", run_folder=folder / "run", advertise_address=address)
    return Config(host=host)


class SmallCluster:
    """`store` holds what `fairway init` commits; `register` is what the leader does for a joining host."""

    def __init__(
        self, folder: Path, name: str = "first", begun_unix_ms: int | None = None, strict: bool = False
    ) -> None:
        self.config = config_in(folder, name)
        self.store = Store()
        request = control_pb2.InitialiseRequest(cluster_name="test", address=ADDRESS, strict=strict)
        begun = begun_unix_ms if begun_unix_ms is not None else now_unix_ms()
        new = initialise(self.config, request, objects.NodeDescription(hostname=name), begun, tunnel_mac, Sockets())
        self.reply = new.reply
        self.identity: Identity = new.identity
        self.identity.save()
        self.apply(new.transaction)
        self.registration = Registration(self.identity, lambda: self, tunnel_mac)  # type: ignore[arg-type, return-value]
        self.registered_from: list[str] = []

    def apply(self, transaction: Any) -> None:
        result, _ = self.store.apply(transaction, self.store.revision + 1)
        if result.code != TransactionResult.OK:
            raise Refused(result.message)

    async def commit(self, plan: Plan[Any], actor: str = "leader") -> Any:
        """Does what `Writer.commit` does, without consensus."""
        value, builder = run_plan(plan, Draft(self.store, now_unix_ms(), new_id))
        self.apply(builder.build(new_id(), actor, now_unix_ms()))
        return value

    async def register(self, request: host_pb2.JoinRequest, address: str) -> host_pb2.JoinReply:
        self.registered_from.append(address)
        return await self.registration.register(request, address)

    def authority(self) -> CertificateAuthority:
        return open_authority(cluster_of(self.store), self.identity.cluster_key)

    def token(
        self,
        role: objects.NodeRole.ValueType = objects.NODE_ROLE_WORKER,
        valid_ms: int = HOUR_MS,
        revoked: bool = False,
    ) -> str:
        """The text of a new token."""
        fingerprint = ca_fingerprint(self.identity.ca_certificate)
        token, text = create(new_id(), "test", role, now_unix_ms() + valid_ms, fingerprint)
        token.revoked = revoked
        self.apply(TransactionBuilder().create(token).build(new_id(), "test", now_unix_ms()))
        return text
