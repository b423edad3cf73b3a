"""Tenants and accounts that are put into a simulated cluster's store directly, and calls with their certificates."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from copy import deepcopy
from dataclasses import dataclass
from typing import Any
from unittest import mock

from google.protobuf.message import Message

from connection import contexts
from connection.cluster import OPTIONS
from daemon.node.identity.authority import cluster_of, open_authority
from daemon.node.identity.certificates import load_certificate
from daemon.node.identity.keys import new_private_key, private_key_pem, public_key_sha256
from daemon.node.ids import new_id
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.accounts_pb2 import Account, Grant, Role
from proto.control_pb2_grpc import ControlStub
from proto.formats.keys import load_private_key
from proto.process import clock
from proto.rules.addresses import API_NAME
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.wires.channel import AsyncChannel
from tests.simulated.world.wires.http2 import Credentials


def grant(role: str, tenant: str = "", app: str = "", uses: tuple[str, ...] = ()) -> Grant:
    return Grant(role=Role.Value(f"ROLE_{role.upper()}"), tenant=tenant, app=app, uses=uses)


def put(cluster: Cluster, stored: Message) -> None:
    """Commits an object as the leader itself."""
    leader = cluster.wait_leader()
    writer = leader.daemon.parts.voter.leading().writer

    def plan(draft: Draft) -> None:
        before, after = draft.store.get(type(stored), stored.meta.id), deepcopy(stored)
        after.meta.version = before.meta.version if before is not None else 0
        draft.update(after)

    async def commit() -> None:
        clock.use(leader.clock)  # a commit also plans the leader's own changes that wait behind it
        await writer.commit(plan)

    cluster.simulation.call(commit)


def add_tenant(cluster: Cluster, name: str, **fields: Any) -> None:
    meta = objects.Meta(id=new_id(), name=name, tenant=name)
    put(cluster, objects.Tenant(meta=meta, isolated=True, **fields))


@dataclass(frozen=True)
class Holder:
    """Of an account. On every host, `cluster.fairway("--context", holder.name, ...)` runs as this holder."""

    cluster: Cluster
    name: str
    account_id: str
    credentials: Credentials

    def control(self, host: Host | None = None) -> ControlStub:
        """Over the API port; for trio tasks and `cluster.call`."""
        host = host or self.cluster.wait_leader()
        options = [*OPTIONS, ("grpc.ssl_target_name_override", API_NAME)]
        place = f"{host.address}:{host.config.api.port}"
        return ControlStub(AsyncChannel(host.wires.owner(None), place, self.credentials, options))

    def fairway(self, *arguments: str, **options: Any) -> Any:
        return self.cluster.fairway(*arguments, "--context", self.name, **options)

    def json(self, *arguments: str) -> Any:
        return self.cluster.json(*arguments, "--context", self.name)

    def deploy(self, text: str, *arguments: str, **options: Any) -> Any:
        return self.cluster.deploy(text, *arguments, "--context", self.name, **options)


def add_account(cluster: Cluster, name: str, *grants: Grant, **fields: Any) -> Holder:
    account = Account(meta=objects.Meta(id=new_id(), name=name), kind=Account.KIND_USER, grants=grants, **fields)
    leader, key = cluster.wait_leader(), new_private_key()
    account.public_key_sha256 = public_key_sha256(key.public_key())
    put(cluster, account)
    identity = leader.daemon.parts.identity
    authority = open_authority(cluster_of(cluster.store), identity.cluster_key)
    now_unix_ms = leader.clock.unix_ns() // 1_000_000
    certificate = authority.sign_account(key.public_key(), identity.cluster_id, account.meta.id, now_unix_ms, 365)
    pem = {"certificate": certificate, "key": private_key_pem(key), "ca": identity.ca_pem}
    addresses = [f"{host.address}:{host.config.api.port}" for host in cluster.hosts]
    contexts.add(stored_contexts(cluster), name, addresses, pem, identity.cluster_id)
    return Holder(cluster, name, account.meta.id, Credentials(identity.ca_pem, certificate))


def stored_contexts(cluster: Cluster) -> contexts.Contexts:
    return contexts.read(cluster.folder / "config")


def pem_of(cluster: Cluster, name: str) -> dict[str, bytes]:
    """Of a stored context."""
    known = stored_contexts(cluster)
    pem = contexts.read_pem(known, known.find(name))
    assert load_certificate(pem["certificate"]).public_key() == load_private_key(pem["key"]).public_key()
    return pem


def create_token(cluster: Cluster, name: str, *options: str) -> str:
    return cluster.fairway("auth", "token", "create", name, *options, "-q", host=cluster.wait_leader()).stdout.strip()


@contextlib.contextmanager
def with_token(text: str, address: str = "") -> Iterator[None]:
    """For the commands that begin within the block."""
    with mock.patch.dict(os.environ, FAIRWAY_TOKEN=text, FAIRWAY_ADDRESS=address):
        yield
