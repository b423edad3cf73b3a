"""Orders certificates from an ACME server (RFC 8555) and asks when to renew them (RFC 9773). Blocking.

Only the leader imports this module, on its first ACME request.
"""

from __future__ import annotations

import contextlib
import datetime
import email.utils
import hashlib
import logging
import tempfile
import threading
from collections.abc import Callable, Iterator
from typing import Any
from weakref import WeakValueDictionary

import josepy
import trio
from acme import challenges, client, crypto_util, errors, messages
from cryptography import x509
from requests.adapters import HTTPAdapter

from daemon.network.addresses.hooks.runner import HookFailed, run_hook, run_program
from daemon.network.ingress.certificates.order_shares import RateLimited
from daemon.node.errors import Kind, Refused
from daemon.node.identity.keys import load_private_key, new_private_key, private_key_pem
from proto.http_pb2 import CHALLENGE_KIND_DNS, ChallengeKind, Issuer
from proto.process import clock
from proto.process.tls import client_context
from spec.cluster_address import BUILTIN_HOOKS, parse_env_file
from spec.http.issuers import CHALLENGES, binding_key

logger = logging.getLogger(__name__)

REQUEST_S_MAX = 20
HOOK_S_MAX = 600
STEP_S_MAX = 600  # for validation, and again for signing: some CAs take minutes
RETRY_AFTER_S_MAX = 31 * 86_400  # Let's Encrypt's rate limits span a week
Publish = Callable[[ChallengeKind.ValueType, str], None]  # returns once all hosts serve this key authorization

_record_locks: WeakValueDictionary[str, threading.Lock] = WeakValueDictionary()  # by the name of a TXT record
_record_locks_lock = threading.Lock()


class _Replacement(messages.NewOrder):
    replaces: str = josepy.field("replaces")


class _PrivateCa(HTTPAdapter):
    """Verifies servers against a private CA, with the TLS settings of the daemon's other clients, not urllib3's."""

    def __init__(self, ca_file: str) -> None:
        super().__init__()
        self._context = client_context(ca_file=ca_file)

    def build_connection_pool_key_attributes(self, request: Any, verify: Any, cert: Any = None) -> Any:
        host, pool = super().build_connection_pool_key_attributes(request, verify, cert)
        return host, {**pool, "ssl_context": self._context}


class _Network(client.ClientNetwork):
    """Extends the library's client: it remembers the last response, and sends `replaces` (RFC 9773) in a new order.

    The library's exceptions do not carry the response.
    """

    def __init__(self, account: josepy.JWK | None, trusted: Any) -> None:
        super().__init__(account, None, josepy.ES256, trusted, "fairway", REQUEST_S_MAX)
        self.replaces = ""
        self.last: Any = None
        self.session.hooks["response"].append(lambda response, **_: setattr(self, "last", response))

    def post(self, *args: Any, **kwargs: Any) -> Any:
        url, body = args
        if self.replaces and isinstance(body, messages.NewOrder):
            try:
                return super().post(url, _Replacement(**dict(body), replaces=self.replaces), **kwargs)
            except errors.Error:
                # Servers refuse the `replaces` field with the error alreadyReplaced, conflict, malformed, unauthorized
                # or serverInternal.
                if self.is_rate_limited():
                    raise
        return super().post(url, body, **kwargs)

    def is_rate_limited(self) -> bool:
        return self.last is not None and self.last.status_code in (429, 503)

    def wait_ms(self) -> int:
        """Returns the Retry-After of the last error response. A date is relative to the server's own clock."""
        if self.last is None or self.last.ok:
            return 0
        text = self.last.headers.get("Retry-After", "").strip()
        if text.isdecimal():
            seconds = float(text)
        else:
            seconds = (_unix_s(text) or 0) - (_unix_s(self.last.headers.get("Date", "")) or clock.unix_s())
        return int(max(0, min(seconds, RETRY_AFTER_S_MAX)) * 1000)


def order(
    issuer: Issuer,
    account_key: bytes,
    eab_key: bytes,
    host: str,
    publish: Publish,
    replaces_pem: str = "",
    hook_env: bytes = b"",
) -> tuple[bytes, bytes]:
    """Orders a certificate, and returns its chain and key in PEM.

    `replaces_pem` is the last chain that this server issued for the name. Raises Refused.
    """
    kind = CHALLENGE_KIND_DNS if host.startswith("*") else issuer.challenge
    key = private_key_pem(new_private_key())
    account = josepy.JWKEC(key=load_private_key(account_key))
    with _connect(issuer, account) as (server, network), contextlib.ExitStack() as records:
        _sign_in(server, network, issuer, eab_key)
        if replaces_pem and hasattr(server.directory, "renewalInfo"):
            network.replaces = _certificate_id(replaces_pem)
        acme_order = server.new_order(crypto_util.make_csr(key, [host]), issuer.profile)
        for pending_authorization in (
            authorization.body
            for authorization in acme_order.authorizations
            if authorization.body.status != messages.STATUS_VALID
        ):
            challenge = _find_challenge(pending_authorization, CHALLENGES.format_value(kind))
            key_authorization = (
                f"{challenge.chall.to_partial_json()['token']}.{josepy.encode_b64jose(account.thumbprint())}"
            )
            if kind == CHALLENGE_KIND_DNS:
                records.enter_context(_txt_record(issuer.dns_hook, hook_env, host, key_authorization))
            else:
                publish(kind, key_authorization)
            # The response's body is {} for every kind of challenge, so this class serves for all.
            server.answer_challenge(challenge, challenges.HTTP01Response(key_authorization=key_authorization))
        acme_order = server.poll_authorizations(acme_order, _deadline())
        records.close()
        return server.finalize_order(acme_order, _deadline()).fullchain_pem.encode(), key


def renewal_info(issuer: Issuer, chain_pem: str) -> tuple[int | None, int]:
    """Returns when to renew (None if the server does not say) and when to ask again, in Unix ms. Raises Refused."""
    with _connect(issuer, None) as (server, _):
        renewal, next_query = server.renewal_time(chain_pem.encode())
    return int(renewal.timestamp() * 1000) if renewal is not None else None, int(next_query.timestamp() * 1000)


def _deadline() -> datetime.datetime:
    """Returns a step's deadline in the system's local time, which the library compares it with."""
    return datetime.datetime.now() + datetime.timedelta(seconds=STEP_S_MAX)  # noqa: TID251


def _find_challenge(authorization: Any, challenge_type: str) -> Any:
    for challenge in authorization.challenges:
        if challenge.chall.to_partial_json()["type"] == challenge_type:
            return challenge
    raise Refused(f"the ACME server does not offer {challenge_type}", Kind.NOT_POSSIBLE)


def _sign_in(server: client.ClientV2, network: _Network, issuer: Issuer, eab_key: bytes) -> None:
    def register(**fields: Any) -> None:
        try:
            server.new_account(messages.NewRegistration.from_data(**fields))
        except errors.ConflictError as conflict:
            network.account = messages.RegistrationResource(uri=conflict.location, body=messages.Registration())

    def account_exists() -> bool:
        try:
            register(only_return_existing=True)
        except messages.Error:
            if network.is_rate_limited():
                raise
        return network.account is not None

    binding = None
    if eab_key:
        if account_exists():  # many servers accept a binding only once
            return
        assert network.key is not None
        binding = messages.ExternalAccountBinding.from_data(
            network.key.public_key(), issuer.eab_key_id, binding_key(eab_key.decode()), server.directory
        )
    try:
        register(email=issuer.email or None, terms_of_service_agreed=True, external_account_binding=binding)
    except messages.Error as error:
        if error.code == "externalAccountRequired" and not eab_key:
            raise Refused(
                f"{issuer.directory} requires external account binding: create the issuer again with --eab-kid and "
                "--eab-hmac-key",
                Kind.NOT_POSSIBLE,
            ) from error
        if network.is_rate_limited() or not account_exists():  # a concurrent order may just have created the account
            raise


def _certificate_id(chain_pem: str) -> str:
    """Returns the id of RFC 9773, section 4.1, or "" if the certificate does not name its issuer's key."""
    leaf = x509.load_pem_x509_certificate(chain_pem.encode())
    keys = (
        extension.value.key_identifier
        for extension in leaf.extensions
        if isinstance(extension.value, x509.AuthorityKeyIdentifier)
    )
    key_id = next(keys, None)
    serial = leaf.serial_number
    serial_der = serial.to_bytes(serial.bit_length() // 8 + 1, "big", signed=True)
    return f"{josepy.encode_b64jose(key_id)}.{josepy.encode_b64jose(serial_der)}" if key_id else ""


def _unix_s(http_date: str) -> int | None:
    try:
        parts = email.utils.parsedate_tz(http_date)
        return parts and email.utils.mktime_tz(parts)
    except (ValueError, OverflowError):
        return None


@contextlib.contextmanager
def _connect(issuer: Issuer, account: josepy.JWK | None) -> Iterator[tuple[client.ClientV2, _Network]]:
    with tempfile.NamedTemporaryFile("w") as ca_file:
        ca_file.write(issuer.ca_pem)
        ca_file.flush()
        network = _Network(account, ca_file.name if issuer.ca_pem else True)  # the library hands it to requests
        try:
            with network.session:
                if issuer.ca_pem:
                    network.session.mount("https://", _PrivateCa(ca_file.name))
                yield client.ClientV2(client.ClientV2.get_directory(issuer.directory, network), network), network
        except errors.ValidationError as error:
            details = [
                challenge.error.detail
                for authorization in error.failed_authzrs
                for challenge in authorization.body.challenges
                if challenge.error
            ]
            raise Refused(f"the challenge failed: {'; '.join(map(str, details))}", Kind.NOT_POSSIBLE) from error
        except errors.TimeoutError as error:
            problem = f"{issuer.directory} did not complete the order within {STEP_S_MAX // 60} minutes"
            raise Refused(problem, Kind.UNAVAILABLE) from error
        except (errors.Error, josepy.Error, OSError, ValueError, KeyError) as error:
            cause = error.error if isinstance(error, errors.IssuanceError) else error
            problem = f"{issuer.directory}: {str(cause) or type(cause).__name__}"
            if wait_ms := network.wait_ms():
                raise RateLimited(problem, wait_ms) from error
            raise Refused(problem, Kind.UNAVAILABLE) from error


@contextlib.contextmanager
def _txt_record(hook: str, env: bytes, host: str, key_authorization: str) -> Iterator[None]:
    """Keeps a DNS-01 record published while the block runs.

    Orders for a name and for its wildcard use the same record, one after the other, since many hooks keep only one
    value.
    """
    name = f"_acme-challenge.{host.removeprefix('*.')}."
    value = josepy.encode_b64jose(hashlib.sha256(key_authorization.encode()).digest())
    with _record_locks_lock:
        lock = _record_locks.setdefault(name, threading.Lock())
    with lock:
        try:
            if problem := _run_hook(hook, env, ["present", name, value]):
                raise Refused(problem, Kind.NOT_POSSIBLE)
            yield
        finally:
            if problem := _run_hook(hook, env, ["cleanup", name, value]):
                logger.warning("%s", problem)


def _run_hook(hook: str, env: bytes, arguments: list[str]) -> str:
    """Runs the DNS hook and returns its error, or "". Tenants see the error, so it does not name the program."""
    try:
        if hook in BUILTIN_HOOKS:
            trio.run(run_hook, hook, arguments, parse_env_file(env.decode()), HOOK_S_MAX)
        else:
            trio.run(run_program, [hook], arguments, None, HOOK_S_MAX)
    except HookFailed as failure:
        return f"the DNS hook failed: {failure}"
    return ""
