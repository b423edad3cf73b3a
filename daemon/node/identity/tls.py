"""Builds TLS contexts for Raft, joining and metrics, and credentials for gRPC. New handshakes see renewals.

Our own sockets use only TLS 1.3, without session tickets, so every connection presents its certificate. gRPC's core
chooses 1.2 or 1.3 itself.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from typing import cast

import grpc

from daemon.node.identity import certificates, keys
from daemon.node.identity.identity import Identity
from proto.rules.addresses import API_NAME

NO_CHECK_TIME = 0x200000  # X509_V_FLAG_NO_CHECK_TIME of OpenSSL, which `ssl` does not name


class NodeTls:
    """Implements Raft's `TlsSource`, using the identity's current certificate at each call."""

    def __init__(self, identity: Identity) -> None:
        self._identity = identity

    def server_context(self) -> ssl.SSLContext:
        """Returns a context for listening to nodes. Clients must present a certificate from our CA."""
        context = self._base_context(ssl.PROTOCOL_TLS_SERVER)
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(cadata=self._identity.ca_pem.decode())
        return context

    def client_context(self) -> ssl.SSLContext:
        """Returns a context for connecting to a node. The caller must check the peer with `peer_node_id`."""
        context = self._base_context(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False  # nodes are known by id, never by address
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(cadata=self._identity.ca_pem.decode())
        return context

    def peer_node_id(self, certificate_der: bytes) -> str:
        """Returns the node id in a verified certificate. Raises ValueError unless it is a node of this cluster."""
        peer = certificates.parse_peer(certificate_der, self._identity.cluster_id)
        if peer.kind is not certificates.PeerKind.NODE:
            raise ValueError(f"{peer.actor} is no host")
        return peer.name

    def join_server_context(self) -> ssl.SSLContext:
        """Returns a context for the port at which hosts join. It requests no certificate, since they have none yet."""
        return self._base_context(ssl.PROTOCOL_TLS_SERVER)

    def metrics_server_context(self) -> ssl.SSLContext:
        """Returns a context for the metrics port, where clients present a certificate from our CA or use a token.

        The caller checks the certificate's dates at each request, so it can tell the client that it has expired.
        """
        context = self.server_context()
        context.verify_mode = ssl.CERT_OPTIONAL
        context.verify_flags |= NO_CHECK_TIME
        return context

    def server_credentials(self) -> grpc.ServerCredentials:
        """Returns gRPC server credentials for mutual TLS. Each handshake uses our newest certificate."""
        served_generation = self._identity.generation  # rises when the certificate or the CAs change

        def newest_configuration() -> grpc.ServerCertificateConfiguration:
            # Called by gRPC's core in a thread of its own, before each handshake.
            nonlocal served_generation
            if self._identity.generation == served_generation:
                # None makes gRPC keep its current configuration, although its type stubs do not allow None.
                return cast(grpc.ServerCertificateConfiguration, None)
            served_generation = self._identity.generation
            return self._certificate_configuration()

        return grpc.dynamic_ssl_server_credentials(
            self._certificate_configuration(), newest_configuration, require_client_authentication=True
        )

    def channel_credentials(self) -> grpc.ChannelCredentials:
        """Returns gRPC channel credentials with the current certificate. Open a new channel after a renewal."""
        return grpc.ssl_channel_credentials(
            root_certificates=self._identity.ca_pem,
            private_key=keys.private_key_pem(self._identity.key),
            certificate_chain=certificates.certificate_pem(self._identity.certificate),
        )

    @staticmethod
    def channel_options(node_id: str | None = None) -> Sequence[tuple[str, str]]:
        """Returns the options for a channel to `node_id`, or with None to any node that serves the API."""
        name = API_NAME if node_id is None else certificates.node_server_name(node_id)
        return (("grpc.ssl_target_name_override", name),)

    def _certificate_configuration(self) -> grpc.ServerCertificateConfiguration:
        pair = (
            keys.private_key_pem(self._identity.key),
            certificates.certificate_pem(self._identity.certificate),
        )
        return grpc.ssl_server_certificate_configuration([pair], self._identity.ca_pem)

    def _base_context(self, protocol: int) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0
        context.load_cert_chain(self._identity.certificate_path, self._identity.key_path)
        return context
