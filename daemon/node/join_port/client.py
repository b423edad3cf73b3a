"""Makes one exchange with a join port, after checking that it belongs to the expected cluster.

The "join port" is the TCP port on which a voter admits new hosts. It first sends a "greeting" with the cluster's CA
certificates, and then answers one request.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Collection

import trio
from cryptography import x509

from daemon.node.errors import Kind, Refused
from daemon.node.identity import certificates
from daemon.node.join_port.frames import REPLY_BYTES_MAX, FrameError, receive_frame, send_frame
from daemon.node.rpc.errors import removed_refusal
from proto import host_pb2
from proto.formats.authorities import issuer_among, verified_cas
from proto.process.sockets import Sockets
from proto.rules.addresses import host_port_text

CONNECT_MS_MAX = 10_000
EXCHANGE_MS_MAX = 45_000  # longer than the timeouts of the leader, and of a voter that relays the request to it


class NoLeaderYet(Refused):
    """The cluster has answered, but has no leader to decide."""


async def request_join_port(
    host: str,
    port: int,
    ca_fingerprints: Collection[bytes],
    request: host_pb2.JoinRequest,
    now_unix_ms: int,
    sockets: Sockets,
    wanted: Callable[[host_pb2.JoinGreeting], bool] = lambda _: True,
    node_ids: Collection[str] = (),
) -> tuple[host_pb2.JoinReply, host_pb2.JoinGreeting]:
    """Sends one request to the join port of a cluster that has, or had, a CA with one of `ca_fingerprints`.

    Returns the reply and the greeting, in which only verified CAs are marked as `trusted`. The reply is empty if
    `wanted` rejects the greeting. With `node_ids`, only one of these hosts may answer. An empty `request.address` is
    set to this host's source address for the connection. Raises Refused if the port is unreachable, belongs to another
    cluster, or refuses the request.
    """
    address = host_port_text(host, port)
    try:
        with trio.fail_after(CONNECT_MS_MAX / 1000):
            stream = await sockets.connect(host, port)
    except (OSError, trio.TooSlowError) as error:
        reason = "no answer" if isinstance(error, trio.TooSlowError) else _reason(error)
        raise Refused(
            f"cannot join by {address}: {reason}. Give a voter's address and its join port, "
            "and see that no firewall is between",
            Kind.UNAVAILABLE,
        ) from error
    async with stream:
        if not request.address:
            source = str(stream.socket.getsockname()[0])  # may be a temporary IPv6 address
            request.address = sockets.address_towards(str(stream.socket.getpeername()[0])) or source
        try:
            with trio.fail_after(EXCHANGE_MS_MAX / 1000):
                tls_stream, greeting = await _handshake(stream, address, ca_fingerprints, now_unix_ms, node_ids)
                if not wanted(greeting):
                    return host_pb2.JoinReply(), greeting
                await send_frame(tls_stream, request)
                reply = await receive_frame(tls_stream, host_pb2.JoinReply, REPLY_BYTES_MAX)
        except trio.TooSlowError as error:
            raise Refused(f"{address} did not answer in time; try again", Kind.UNAVAILABLE) from error
        except (FrameError, trio.BrokenResourceError) as error:
            raise Refused(
                f"what answers at {address} does not speak as a join port, or ended the connection "
                f"({error.__cause__ or error}). Is this the join port of a voter? Else try again",
                Kind.UNAVAILABLE,
            ) from error
    if reply.removed:
        raise removed_refusal()
    if reply.error:
        refusal = NoLeaderYet if reply.try_again else Refused
        raise refusal(f"the cluster did not let this host in: {reply.error}", Kind.NOT_POSSIBLE)
    return reply, greeting


async def _handshake(
    stream: trio.SocketStream,
    address: str,
    ca_fingerprints: Collection[bytes],
    now_unix_ms: int,
    node_ids: Collection[str],
) -> tuple[trio.SSLStream[trio.SocketStream], host_pb2.JoinGreeting]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # Nothing is trusted yet: the peer is checked below, against the token, before anything is sent.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    tls_stream = trio.SSLStream(stream, context)
    await tls_stream.do_handshake()
    greeting = await receive_frame(tls_stream, host_pb2.JoinGreeting, REPLY_BYTES_MAX)
    cas = _trusted_cas(greeting, address, ca_fingerprints)
    _require_node(tls_stream.getpeercert(binary_form=True), cas, address, now_unix_ms, node_ids)
    # Any host of the cluster can send a greeting, and must not be able to add a CA.
    for authority in greeting.authorities:
        authority.trusted = x509.load_pem_x509_certificate(authority.certificate_pem) in cas
    return tls_stream, greeting


def _trusted_cas(
    greeting: host_pb2.JoinGreeting, address: str, ca_fingerprints: Collection[bytes]
) -> list[x509.Certificate]:
    try:
        cas = verified_cas(greeting, ca_fingerprints)
    except ValueError as error:
        raise Refused(f"{address} sent no CA certificate; is this a join port?", Kind.UNAVAILABLE) from error
    if not cas:
        raise Refused(
            f"this token belongs to another cluster than the one at {address} (the CA's fingerprint differs). "
            "Nothing was sent. Make a token there with `fairway host token create`, or give the right address",
            Kind.DENIED,
        )
    return cas


def _require_node(
    leaf_der: bytes | None, cas: list[x509.Certificate], address: str, now_unix_ms: int, node_ids: Collection[str]
) -> None:
    """Raises Refused unless the connection's other end is a node of these CAs' cluster."""
    try:
        leaf = x509.load_der_x509_certificate(leaf_der or b"")
        certificates.check_issued_by(leaf, issuer_among(leaf, cas) or cas[-1], now_unix_ms)
        der = certificates.certificate_der(leaf)
        peer = certificates.parse_peer(der, certificates.cluster_id_of(der))
        if peer.kind is not certificates.PeerKind.NODE:
            raise ValueError(f"it is {peer.actor}, no host")
        if node_ids and peer.name not in node_ids:
            raise ValueError(f"it is {peer.actor}, no voter")
    except ValueError as error:
        raise Refused(
            f"{address} did not prove to be a host of the token's cluster: {error}. Nothing was sent",
            Kind.DENIED,
        ) from error


def _reason(error: OSError) -> str:
    return (error.strerror or str(error) or "it cannot be reached").lower()
