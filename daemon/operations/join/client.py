"""Joins this host to a cluster through a voter's join port. The token names the CA to trust before anything is sent.

The port first sends a "greeting" with the cluster's CAs. The "roster" in its reply lists the hosts through which a host
in another site reaches the leader.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from daemon.network.sites.roster import save_roster
from daemon.node.config.checks import unicast_address_error
from daemon.node.config.sections import Config
from daemon.node.errors import Kind, Refused
from daemon.node.identity import certificates, tokens
from daemon.node.identity.host_port import parse_host_port
from daemon.node.identity.identity import Identity, KnownNode, Membership, load_or_create_key
from daemon.node.identity.keys import certificate_request_pem
from daemon.node.identity.node_names import labels_error, node_name_error
from daemon.node.identity.site_key import public_site_key
from daemon.node.join_port.client import NoLeaderYet, request_join_port
from proto import control_pb2, host_pb2
from proto import objects_pb2 as objects
from proto.formats.authorities import all_fingerprints, bundle_of, fingerprints
from proto.process.sockets import Sockets
from proto.rules.host_names import node_name_from_hostname
from proto.rules.paths import AddressOf, as_given

ELECTION_WAIT_S_MAX = 10.0
ELECTION_PAUSE_S = 1.0


async def join_cluster(
    config: Config,
    request: control_pb2.JoinClusterRequest,
    description: objects.NodeDescription,
    now_unix_ms: int,
    sockets: Sockets,
    before_saving: Callable[[], None] = lambda: None,
) -> tuple[Identity, list[str]]:
    """Asks the voter at `request.address` to admit this host, and saves the identity.

    Returns the identity and the cluster's warnings. `before_saving` is called once the host is admitted. Raises
    Refused, leaving only the host's key on disk; IdentityBroken; OSError if the identity cannot be written.
    """
    token = tokens.parse(request.token)
    host, port = parse_host_port(request.address, config.join.port)
    message = _request(config, request, description)
    key = load_or_create_key(config.identity_folder)
    message.token_id = token.token_id
    message.token_secret = token.secret
    message.certificate_request_pem = certificate_request_pem(key)
    message.site_key = public_site_key(key)
    deadline_s = trio.current_time() + ELECTION_WAIT_S_MAX
    while True:
        try:
            reply, greeting = await request_join_port(host, port, [token.ca_sha256], message, now_unix_ms, sockets)
            break
        except NoLeaderYet:
            if trio.current_time() >= deadline_s:
                raise
        await trio.sleep(ELECTION_PAUSE_S)
    try:
        certificate = certificates.load_certificate(reply.certificate_pem)
        membership = _membership(reply, message)
        cluster_key = reply.cluster_key if reply.voter else None
        identity = Identity(config.identity_folder, membership, key, certificate, bundle_of(greeting), cluster_key)
        certificates.check_issued_by(
            certificate, identity.issuer_of(certificate) or identity.ca_certificate, now_unix_ms
        )
    except ValueError as error:
        raise Refused(f"the cluster's answer cannot be used: {error}", Kind.NOT_POSSIBLE) from error
    before_saving()
    save_roster(config.identity_folder, reply.roster)
    identity.save()
    if message.public_address and not reply.HasField("roster"):
        reply.warnings.append("the public address was not recorded: the cluster's leader runs an older version")
    return identity, list(reply.warnings)


async def renew_by_join_port(
    identity: Identity,
    request: host_pb2.RenewCertificateRequest,
    default_port: int,
    now_unix_ms: int,
    sockets: Sockets,
    address_of: AddressOf = as_given,
) -> host_pb2.RenewCertificateReply:
    """Renews an expired certificate by asking each known voter in turn.

    The host presents no certificate; its key signs the request. `default_port` is for voters whose join port an earlier
    version did not record. Raises the last Refused.
    """
    trusted_fingerprints = fingerprints(identity.ca_pem)
    problem = Refused("this host knows no voter of its cluster", Kind.UNAVAILABLE)
    for node in identity.membership.nodes:
        message = host_pb2.JoinRequest(certificate_request_pem=request.request_pem, name=identity.membership.node_name)
        address = address_of(node.node_id, node.address)
        try:
            reply, _ = await request_join_port(
                address, node.join_port or default_port, trusted_fingerprints, message, now_unix_ms, sockets
            )
        except Refused as refused:
            problem = refused
            continue
        return host_pb2.RenewCertificateReply(certificate_pem=reply.certificate_pem)
    raise problem


async def fetch_ca_fingerprints(
    address: str, default_port: int, token: str, now_unix_ms: int, sockets: Sockets
) -> list[bytes]:
    """Returns the fingerprints of all CAs that the token's cluster has had. Sends nothing. Raises Refused."""
    trusted_fingerprints = [tokens.parse(token).ca_sha256]
    request = host_pb2.JoinRequest()
    _, greeting = await request_join_port(
        *parse_host_port(address, default_port), trusted_fingerprints, request, now_unix_ms, sockets, lambda _: False
    )
    return all_fingerprints(greeting)


def _request(
    config: Config, request: control_pb2.JoinClusterRequest, description: objects.NodeDescription
) -> host_pb2.JoinRequest:
    name = request.node_name or config.host.name or node_name_from_hostname(description.hostname)
    address = request.advertise_address or config.host.advertise_address
    problem = (
        node_name_error(name) or labels_error(request.labels) or (unicast_address_error(address) if address else None)
    )
    if problem is not None:
        raise Refused(f"cannot join: {problem}")
    return host_pb2.JoinRequest(
        name=name,
        address=address,
        api_port=config.api.port,
        raft_port=config.raft.port,
        join_port=config.join.port,
        description=description,
        labels=request.labels,
        public_address=request.public_address or config.host.public_address,
    )


def _membership(reply: host_pb2.JoinReply, request: host_pb2.JoinRequest) -> Membership:
    nodes = tuple(known_node(node) for node in reply.nodes)
    return Membership(
        reply.cluster_id, reply.cluster_name, reply.node_id, request.name, reply.voter, request.address, nodes
    )


def known_node(node: objects.Node) -> KnownNode:
    """Returns the record that a host keeps of a voter."""
    return KnownNode(node.meta.id, node.meta.name, node.address, node.api_port, node.raft_port, node.join_port)
