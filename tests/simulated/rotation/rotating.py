"""Rotations on a simulated cluster, and what must hold after one."""

from __future__ import annotations

from typing import Any

from cryptography import x509

from connection.cluster import OPTIONS
from daemon.node.identity.authority import cluster_of, open_authority
from daemon.node.identity.identity import Identity
from daemon.node.identity.keys import new_private_key
from daemon.node.identity.sealing import KEY_BYTES, unseal
from daemon.operations.rotation.resealing import SEALED_KINDS, context_of
from proto.control_pb2_grpc import ControlStub
from proto.formats.authorities import issuer_among
from proto.rotation_pb2 import Rotation, StartRotationReply, StartRotationRequest
from proto.rules.addresses import API_NAME
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.wires.channel import AsyncChannel
from tests.simulated.world.wires.http2 import Credentials

PHASES = {"trust": Rotation.PHASE_TRUST, "renew": Rotation.PHASE_RENEW, "drop": Rotation.PHASE_DROP}


def identity_of(host: Host) -> Identity:
    """As it is on disk."""
    return Identity.load(host.config.identity_folder)


def start(cluster: Cluster, **fields: Any) -> StartRotationReply:
    """Of the CA and the key, as root."""
    request = StartRotationRequest(**{"ca": True, "key": True, **fields})
    return cluster.call(cluster.control(cluster.wait_leader()).StartRotation, request)


def wait_phase(cluster: Cluster, phase: int = Rotation.PHASE_DONE) -> None:
    cluster.wait_stored(lambda: cluster_of(cluster.store).rotation.phase == phase, Rotation.Phase.Name(phase))


def rotate(cluster: Cluster, **fields: Any) -> None:
    start(cluster, **fields)
    wait_phase(cluster)


def sealed_fields(cluster: Cluster) -> dict[tuple[str, str, str], tuple[bytes, str]]:
    """(table, id, field) -> the sealed bytes and their context."""
    cluster_id = cluster_of(cluster.store).meta.id
    return {
        (kind.table, stored.meta.id, name): (getattr(stored, name), context_of(cluster_id, stored, name))
        for kind in SEALED_KINDS
        for stored in cluster.store.table(kind.message)
        for name in kind.secret
        if getattr(stored, name)
    }


def assert_all_current(cluster: Cluster, hosts: list[Host] | None = None) -> None:
    """Each host has on disk the present CA alone, a certificate from it, and one key that opens everything."""
    ca_pem = cluster_of(cluster.store).ca_certificate_pem
    for host in hosts or cluster.hosts:
        identity = identity_of(host)
        assert identity.ca_pem == ca_pem, host.name
        assert issuer_among(identity.certificate, [x509.load_pem_x509_certificate(ca_pem)]), host.name
        if cluster.node(host).voter:
            assert len(identity.cluster_key) == KEY_BYTES, host.name
            for sealed, context in sealed_fields(cluster).values():
                unseal(identity.cluster_key, sealed, context)


def operator_credentials(cluster: Cluster, name: str = "admin") -> Credentials:
    """Signed with the CA's key directly, so the cluster has no record of the operator's key."""
    leader = cluster.wait_leader()
    identity = identity_of(leader)
    authority = open_authority(cluster_of(cluster.store), identity.cluster_key)
    now_unix_ms = leader.clock.unix_ns() // 1_000_000
    certificate = authority.sign_operator(new_private_key().public_key(), identity.cluster_id, name, now_unix_ms)
    return Credentials(identity.ca_pem, certificate)


def api_channel(source: Host, target: Host, credentials: Credentials) -> AsyncChannel:
    options = [*OPTIONS, ("grpc.ssl_target_name_override", API_NAME)]
    return AsyncChannel(source.wires.owner(None), f"{target.address}:{target.config.api.port}", credentials, options)


def api(host: Host, credentials: Credentials) -> ControlStub:
    return ControlStub(api_channel(host, host, credentials))
