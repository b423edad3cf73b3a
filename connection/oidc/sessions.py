"""Stores a context's OIDC login beside its PEM files, and uses it to refresh the certificate.

A login holds its link (the cluster's addresses and the provider's name) and its session (the encrypted refresh token).
"""

from __future__ import annotations

import base64
import hashlib
import re
import time
from pathlib import Path
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from connection import contexts
from connection.failure import EXIT_UNREACHABLE, CommandFailed
from connection.notices import logger
from proto.accounts_api_pb2 import Ticket
from proto.oidc_api_pb2 import StoredLogin
from proto.oidc_pb2 import OidcReply, OidcStep
from proto.process import durable
from proto.rules.addresses import host_port_text

if TYPE_CHECKING:
    from connection.oidc.steps import Result

FILE = "login.pb"
RETRY_MS = 60_000  # the pause after a failed refresh, while the certificate is still valid
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----([^-]+)")


def stored_login(stored_contexts: contexts.Contexts, name: str) -> StoredLogin | None:
    """Returns the context's login, or None if it has none or the file is left over from a replaced context."""
    try:
        login = StoredLogin.FromString((stored_contexts.folder / name / FILE).read_bytes())
    except (OSError, DecodeError):
        return None
    key_pem = contexts.read_pem(stored_contexts, stored_contexts.find(name)).get("key", b"")
    return login if login.key_sha256 == hashlib.sha256(key_pem).digest() else None


def store(folder: Path, name: str, link: Ticket, result: Result, key_pem: bytes) -> None:
    login = StoredLogin(link=link, key_sha256=hashlib.sha256(key_pem).digest())
    _record_session(login, result.reply)
    _record_certificate(login, result)
    _write(folder, name, login)


def refresh(folder: Path, name: str, *, early: bool = False) -> None:
    """Refreshes the certificate once half of its lifetime has passed.

    `early` forces a refresh when the cluster rejects the certificate, as after a change of the CA or of the rules that
    map the provider's users to roles. Raises CommandFailed if the context has become unusable.
    """
    unlocked_login = stored_login(contexts.read(folder), name)
    if unlocked_login is None or (_now_ms() < unlocked_login.refresh_unix_ms and not early):
        return
    with contexts.locked(folder / name):  # a provider may end the session if a refresh token is used twice
        stored_contexts = contexts.read(folder)
        login = stored_login(stored_contexts, name)
        if login is None or login.expires_unix_ms != unlocked_login.expires_unix_ms:
            return
        is_usable = not early and _now_ms() < login.expires_unix_ms
        try:
            _refresh(stored_contexts, name, login, patient=not is_usable)
        except CommandFailed as failure:
            is_transient = failure.exit_code == EXIT_UNREACHABLE
            hint = "" if is_transient else f". Log in again with `fairway auth login --context {name}`"
            if not is_usable:
                problem = f"the login has expired: {failure}{hint}"
                raise CommandFailed(f"context {name}", problem, failure.exit_code) from None
            if login.HasField("session"):
                logger.warning("the login of context %s was not refreshed: %s%s", name, failure, hint)


def _refresh(stored_contexts: contexts.Contexts, name: str, login: StoredLogin, patient: bool) -> None:
    """Gets and stores a new certificate. If `patient`, it retries while the cluster is busy or has no leader."""
    if not login.HasField("session"):
        raise CommandFailed("", "its provider gave no refresh token")
    from connection.oidc.steps import take_step  # cryptography and ssl are slow to import
    from proto.formats import keys

    contexts.require_renewable(stored_contexts.folder, name)
    login.refresh_unix_ms = min(_now_ms() + RETRY_MS, login.expires_unix_ms)
    _write(stored_contexts.folder, name, login)
    key = keys.load_private_key(contexts.read_pem(stored_contexts, stored_contexts.find(name))["key"])
    result = take_step("", login.link, OidcStep(refresh=login.session), key, patient=patient)
    _record_session(login, result.reply)
    _write(stored_contexts.folder, name, login)
    contexts.replace_pem(stored_contexts, stored_contexts.find(name), result.require_done("").answer.pem(key))
    _record_certificate(login, result)
    _write(stored_contexts.folder, name, login)


def _record_session(login: StoredLogin, reply: OidcReply) -> None:
    if reply.HasField("session"):
        login.session.CopyFrom(reply.session)


def _record_certificate(login: StoredLogin, result: Result) -> None:
    """Records when to refresh the certificate, and updates the login link's voters and CA so that it stays usable."""
    credential = result.answer.reply.credential
    now_ms = _now_ms()
    login.refresh_unix_ms = now_ms + credential.valid_ms // 2
    login.expires_unix_ms = now_ms + credential.valid_ms
    voter_by_address = {
        host_port_text(voter.host, voter.api_port): voter for voter in (*credential.voters, *login.link.addresses)
    }
    addresses = [voter_by_address[address] for address in result.answer.addresses]
    login.link.CopyFrom(Ticket(addresses=addresses, ca_sha256=login.link.ca_sha256, oidc=login.link.oidc))
    if len(cas := _CERTIFICATE.findall(credential.ca_certificate_pem)) == 1:  # no rotation is under way
        login.link.ca_sha256 = hashlib.sha256(base64.b64decode(cas[0])).digest()


def _write(folder: Path, name: str, login: StoredLogin) -> None:
    try:
        durable.write(folder / name / FILE, login.SerializeToString())
    except OSError as error:
        raise CommandFailed(f"write {folder / name / FILE}", error.strerror or str(error)) from error


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
