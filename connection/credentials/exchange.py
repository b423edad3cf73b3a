"""Exchanges a token, an invitation or another credential for a certificate, at any voter's join port.

The join port accepts clients that have no certificate yet. A ticket is the decoded content of a token or invitation:
the voters' addresses, the CA's fingerprint and a secret.
"""

from __future__ import annotations

import random
import re
import socket
import ssl
import time
from collections.abc import Iterable
from contextlib import closing
from copy import deepcopy
from dataclasses import dataclass
from typing import TypeVar

from cryptography import x509
from google.protobuf.message import DecodeError, Message

from connection.failure import EXIT_FAILED, EXIT_UNREACHABLE, EXIT_USAGE, CommandFailed
from proto.accounts_api_pb2 import AccountProof, ExchangeReply, ExchangeRequest, Ticket, VoterAddress
from proto.formats import keys, tickets
from proto.formats.authorities import issuer_among, verified_cas
from proto.host_pb2 import JoinGreeting, JoinReply, JoinRequest
from proto.rules.addresses import API_NAME, host_port_text

M = TypeVar("M", bound=Message)

CONNECT_SECONDS_MAX = 3.0
GREETING_SECONDS_MAX = 5.0  # a voter may take 3 s to find that it cannot reach the leader
REPLY_SECONDS_MAX = 25.0
RETRY_SECONDS_MAX = 10.0  # outlasts an election
RETRY_PAUSE_SECONDS = 0.5
FRAME_BYTES_MAX = 1 << 20
_LENGTH_BYTES = 4


@dataclass(frozen=True)
class Answer:
    """Holds a voter's successful reply, and the addresses at which to reach the API."""

    reply: ExchangeReply
    addresses: list[str]  # API addresses as host:port, starting with the voter that answered

    @property
    def voters(self) -> list[str]:
        return [api_address_text(voter) for voter in self.reply.credential.voters]

    def pem(self, key: keys.PrivateKey) -> dict[str, bytes]:
        """Returns the certificate, key and CA in the form that a context stores."""
        credential = self.reply.credential
        return {
            "certificate": credential.certificate_pem,
            "key": keys.private_key_pem(key),
            "ca": credential.ca_certificate_pem,
        }


class ExchangeRefused(CommandFailed):
    """Reports that a voter rejected the request. `reply` has the reason and its code."""

    def __init__(self, operation: str, reply: ExchangeReply) -> None:
        super().__init__(operation, reply.error)
        self.reply = reply


class _AddressUnusable(Exception):
    """Reports that one address gave no usable answer."""

    def __init__(self, reason: str, *, transient: bool = False, exit_code: int = EXIT_UNREACHABLE) -> None:
        super().__init__(reason)
        self.transient = transient
        self.exit_code = exit_code


def redeem(operation: str, ticket: Ticket, key: keys.PrivateKey, *, patient: bool = True) -> Answer:
    """Obtains a certificate for `key` and the ticket's account, proving the secret without sending it in the clear."""
    request_pem = keys.certificate_request_pem(key)
    masked_secret = tickets.mask(ticket.secret, tickets.digest(ticket.secret), request_pem)
    proof = AccountProof(account_id=ticket.account_id, masked_secret=masked_secret)
    return exchange(
        operation, ticket, ExchangeRequest(certificate_request_pem=request_pem, account=proof), patient=patient
    )


def exchange(operation: str, ticket: Ticket, request: ExchangeRequest, *, patient: bool = True) -> Answer:
    """Sends the request to the ticket's addresses in turn. Raises CommandFailed.

    If `patient`, it retries while the cluster is busy or electing a leader. The request may arrive more than once.
    """
    deadline_s = time.monotonic() + RETRY_SECONDS_MAX * patient
    failures: dict[str, _AddressUnusable] = {}
    while True:
        for address in ticket.addresses:
            endpoint = host_port_text(address.host, address.join_port)
            if endpoint in failures and not failures[endpoint].transient:
                continue
            try:
                reply = _send_request(address, ticket.ca_sha256, request)
            except _AddressUnusable as failure:
                failures[endpoint] = failure
                continue
            if reply.error:
                raise ExchangeRefused(operation, reply)
            return Answer(reply, _api_addresses(address, ticket, reply.credential.voters))
        if time.monotonic() >= deadline_s or not any(error.transient for error in failures.values()):
            reasons = "; ".join(f"{endpoint} {failure}" for endpoint, failure in failures.items())
            exit_code = max((error.exit_code for error in failures.values()), default=EXIT_FAILED)
            raise CommandFailed(operation, reasons or "no address is known", exit_code)
        time.sleep(RETRY_PAUSE_SECONDS * random.SystemRandom().uniform(0.5, 1.5))


def parse_address(name: str, text: str) -> VoterAddress:
    """Parses HOST[:API_PORT[:JOIN_PORT]] from the option or variable `name`. An omitted port is 0."""
    text = text.strip()
    match = re.fullmatch(r"(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9][\w.-]{0,252})(?::(\d{1,5}))?(?::(\d{1,5}))?", text, re.ASCII)
    if match is None or not all(0 < int(port) < 1 << 16 for port in match.groups()[1:] if port):
        problem = "expected HOST, HOST:API_PORT or HOST:API_PORT:JOIN_PORT, with an IPv6 address in brackets"
        raise CommandFailed(name, problem, EXIT_USAGE)
    return VoterAddress(host=match[1].strip("[]"), api_port=int(match[2] or 0), join_port=int(match[3] or 0))


def with_addresses(ticket: Ticket, name: str, texts: Iterable[str]) -> Ticket:
    """Returns a copy of the ticket, with its addresses replaced if any are given."""
    new_ticket = deepcopy(ticket)
    if addresses := [parse_address(name, text) for text in texts]:
        del new_ticket.addresses[:]
        for address in addresses:
            new_ticket.addresses.extend(ticket.addresses[:1] or [VoterAddress()])
            new_ticket.addresses[-1].MergeFrom(address)
    return new_ticket


def _api_addresses(responder: VoterAddress, ticket: Ticket, voters: Iterable[VoterAddress]) -> list[str]:
    """Returns the API addresses to try, starting with the one that answered.

    Behind NAT or a DNS name, the voters' own addresses come last. Otherwise they replace the ticket's, which may be
    stale.
    """
    current_voters = list(voters)
    fallbacks = current_voters if responder in current_voters else [*ticket.addresses, *current_voters]
    return list(dict.fromkeys(api_address_text(address) for address in (responder, *fallbacks)))


def api_address_text(address: VoterAddress) -> str:
    return host_port_text(address.host, address.api_port)


def _send_request(address: VoterAddress, ca_sha256: bytes, request: ExchangeRequest) -> ExchangeReply:
    try:
        tcp_socket = _dial(address.host, address.join_port)
    except (OSError, UnicodeError) as error:
        raise _AddressUnusable(f"does not answer ({getattr(error, 'strerror', '') or error})") from None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # `_verify` checks the server before the request is sent.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    try:
        with closing(tcp_socket):
            tcp_socket.settimeout(GREETING_SECONDS_MAX)
            with closing(_wrap_tls(context, tcp_socket)) as tls_socket:
                _verify(_receive(tls_socket, JoinGreeting), tls_socket.getpeercert(binary_form=True) or b"", ca_sha256)
                tls_socket.settimeout(REPLY_SECONDS_MAX)
                data = JoinRequest(exchange=request).SerializeToString()
                tls_socket.sendall(len(data).to_bytes(_LENGTH_BYTES) + data)
                reply = _receive(tls_socket, JoinReply)
    except (ConnectionError, ssl.SSLEOFError, ssl.SSLZeroReturnError):
        raise _AddressUnusable("closed the connection", transient=True) from None
    except TimeoutError:
        raise _AddressUnusable("did not answer in time", transient=True) from None
    except (OSError, ValueError, DecodeError):
        raise _AddressUnusable("is not the join port of a voter") from None
    if not reply.HasField("exchange"):
        raise _AddressUnusable("runs a version of Fairway without accounts; upgrade it", exit_code=EXIT_FAILED)
    if reply.exchange.try_again:
        raise _AddressUnusable(f"says: {reply.exchange.error}", transient=True)
    return reply.exchange


def _dial(host: str, port: int) -> socket.socket:
    return socket.create_connection((host, port), timeout=CONNECT_SECONDS_MAX)


def _wrap_tls(context: ssl.SSLContext, tcp_socket: socket.socket) -> ssl.SSLSocket:
    return context.wrap_socket(tcp_socket)


def _verify(greeting: JoinGreeting, leaf_der: bytes, ca_sha256: bytes) -> None:
    if not (cas := verified_cas(greeting, [ca_sha256])):
        raise _AddressUnusable("belongs to another cluster (its CA has another fingerprint)", exit_code=EXIT_FAILED)
    leaf = x509.load_der_x509_certificate(leaf_der)
    uris = []
    if issuer_among(leaf, cas) is not None:
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        if API_NAME in names.get_values_for_type(x509.DNSName):
            uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    if not any(re.fullmatch(r"fairway://\w+/node/\w+", uri) for uri in uris):
        raise _AddressUnusable("did not prove to be a voter of the cluster", exit_code=EXIT_FAILED)
    if not leaf.not_valid_before_utc.timestamp() <= time.time_ns() / 1e9 <= leaf.not_valid_after_utc.timestamp():
        raise _AddressUnusable("has a certificate that is not valid now; check this machine's clock")


def _receive(tls_socket: ssl.SSLSocket, kind: type[M]) -> M:
    size_bytes = int.from_bytes(_receive_exactly(tls_socket, _LENGTH_BYTES))
    if size_bytes > FRAME_BYTES_MAX:
        raise ValueError("the frame is too large")
    return kind.FromString(_receive_exactly(tls_socket, size_bytes))


def _receive_exactly(tls_socket: ssl.SSLSocket, size_bytes: int) -> bytes:
    received = b""
    while len(received) < size_bytes:
        if not (data := tls_socket.recv(size_bytes - len(received))):
            raise ConnectionResetError
        received += data
    return received
