"""Updates a stored context when the cluster's CA rotates.

A context is the stored addresses and credentials of a cluster. It keeps its private key, since the new CA signs only
keys that the cluster knows. A voter's join port accepts clients that have no valid certificate.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from pathlib import Path

import grpc

from connection import contexts
from connection.credentials import expiry
from connection.credentials.renewal import RENEW_SECONDS_MAX
from connection.failure import EXIT_FAILED, CommandFailed
from connection.stubs import control_stub
from proto.contexts_pb2 import RenewContextRequest
from proto.process import durable
from proto.rules.metadata import CA_REPLACED, EXPIRED, REVOKED

JOIN_PORT_DEFAULT = 7445
_JOIN_PORT_FILE = "join-port"  # in the context's folder, written if the cluster does not use the default port

Pem = dict[str, bytes]


def remember_join_port(folder: Path, name: str, port: int) -> None:
    if port and port != _join_port(folder, name):
        with contextlib.suppress(CommandFailed, OSError):
            contexts.require_renewable(folder, name)
            durable.write(folder / name / _JOIN_PORT_FILE, b"%d\n" % port)


def renew_certificate(folder: Path, name: str, pem: Pem, channel: grpc.Channel) -> Pem:
    """Renews the certificate over a connection that the old CA still allows. Returns `pem` unchanged on failure."""
    try:
        reply = control_stub(channel).RenewContext(
            RenewContextRequest(request_pem=_request_pem(pem)), timeout=RENEW_SECONDS_MAX
        )
    except grpc.RpcError:
        return pem
    return _adopt_certificate(folder, name, pem, reply.certificate_pem, reply.ca_pem)


def exchange_certificate(folder: Path, name: str, pem: Pem, hosts: Sequence[str]) -> Pem:
    """Exchanges a certificate that these voters have rejected for a new one, at a join port.

    Returns `pem` unchanged if a CA rotation is not the cause. Raises CommandFailed if the cluster no longer accepts the
    context.
    """
    # Imported late: these are slow to load, and most commands do not need them.
    from connection.credentials import exchange
    from proto.accounts_api_pb2 import ExchangeRequest, Ticket, VoterAddress
    from proto.formats.authorities import fingerprints

    addresses = [VoterAddress(host=host, join_port=_join_port(folder, name)) for host in hosts]
    try:
        request = ExchangeRequest(certificate_request_pem=_request_pem(pem), old_certificate_pem=pem["certificate"])
        ticket = Ticket(addresses=addresses, ca_sha256=fingerprints(pem["ca"])[-1])
        credential = exchange.exchange("", ticket, request).reply.credential
    except exchange.ExchangeRefused as refusal:
        if refusal.reply.code not in (CA_REPLACED, REVOKED, EXPIRED):
            return pem
        raise CommandFailed(f"context {name}", f"{refusal}; {expiry.RENEWAL_HINT}", EXIT_FAILED) from None
    except (CommandFailed, ValueError):
        return pem
    return _adopt_certificate(folder, name, pem, credential.certificate_pem, credential.ca_certificate_pem)


def _adopt_certificate(folder: Path, name: str, pem: Pem, certificate_pem: bytes, ca_pem: bytes) -> Pem:
    new_pem = {**pem, "certificate": certificate_pem, "ca": ca_pem}
    with contextlib.suppress(CommandFailed):  # a read-only context uses it for this command only
        contexts.renew_pem(folder, name, new_pem, pem)
    return new_pem


def _request_pem(pem: Pem) -> bytes:
    from proto.formats.keys import certificate_request_pem, load_private_key  # slow to load

    return certificate_request_pem(load_private_key(pem["key"]))


def _join_port(folder: Path, name: str) -> int:
    with contextlib.suppress(OSError, ValueError):
        if 0 < (port := int((folder / name / _JOIN_PORT_FILE).read_bytes())) < 1 << 16:
            return port
    return JOIN_PORT_DEFAULT
