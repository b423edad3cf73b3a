"""Keeps a stored context's addresses, CA bundle and certificate up to date."""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import grpc

from connection import contexts
from connection.credentials import expiry
from connection.failure import CommandFailed
from connection.notices import logger
from proto.contexts_pb2 import GetContextReply, GetContextRequest, RenewContextRequest

if TYPE_CHECKING:
    from proto.control_pb2_grpc import ControlStub

RENEW_SECONDS_MAX = 5.0


def context_request(pem: Mapping[str, bytes]) -> GetContextRequest:
    """Returns the GetContext request, which tells the voter what certificate and CA the context has."""
    return GetContextRequest(certificate_pem=pem["certificate"], ca_sha256=hashlib.sha256(pem["ca"]).digest())


def refresh(
    folder: Path, name: str, used_pem: Mapping[str, bytes], address: str, reply: GetContextReply, control: ControlStub
) -> None:
    """Updates the stored context from the reply of the voter at `address`.

    `used_pem` holds that connection's PEM data. A failure is at most a warning, since the next command tries again.
    """
    try:
        with contextlib.suppress(CommandFailed):
            contexts.learn_addresses(folder, name, used_pem, address, reply.voter_addresses)
        if reply.ca_pem:
            contexts.renew_pem(folder, name, {"ca": reply.ca_pem}, used_pem)
        if reply.renewal_due:
            contexts.require_renewable(folder, name)  # before the cluster records a new key
            contexts.renew_pem(folder, name, _renew_credentials(name, control), used_pem)
    except CommandFailed as failure:
        ends_unix_ms = reply.certificate_expires_unix_ms
        if reply.ca_pem:
            logger.warning("the cluster's CA is changing, and context %s cannot follow: %s", name, failure)
        elif expiry.ends_soon(ends_unix_ms):
            logger.warning("context %s expires on %s and was not renewed: %s", name, expiry.date(ends_unix_ms), failure)


def _renew_credentials(name: str, control: ControlStub) -> dict[str, bytes]:
    # Imported late: this is slow to load, and most commands do not need it.
    from proto.formats.keys import certificate_request_pem, new_private_key, private_key_pem

    key = new_private_key()
    request = RenewContextRequest(request_pem=certificate_request_pem(key))
    try:
        reply = control.RenewContext(request, timeout=RENEW_SECONDS_MAX)
    except grpc.RpcError as error:
        raise CommandFailed("", error.details() or "the leader does not answer") from error
    validity = expiry.Validity.of(reply.certificate_pem)
    # A certificate from a leader whose clock is wrong would stop working once that clock is corrected.
    if validity is None or validity.problem(name):
        raise CommandFailed("", "the new certificate is not valid now; check the clocks of this machine and the hosts")
    return {"certificate": reply.certificate_pem, "key": private_key_pem(key), "ca": reply.ca_pem}
