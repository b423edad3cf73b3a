"""Orders certificates from an ACME server (RFC 8555) and asks when to renew them (RFC 9773). Blocking.

Only a leader with something to ask loads this module.
"""

from __future__ import annotations

import contextlib
import datetime
import hashlib
import logging
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from typing import Any

import josepy
from acme import challenges, client, crypto_util, errors, messages

from daemon.errors import Kind, Refused
from daemon.identity.keys import load_private_key, new_private_key, private_key_pem
from proto.http_pb2 import CHALLENGE_KIND_DNS, ChallengeKind, Issuer
from spec.http.issuers import CHALLENGES

logger = logging.getLogger(__name__)

REQUEST_S_MAX, VALIDATION_S_MAX, HOOK_S_MAX = 20, 90, 600
Publish = Callable[[ChallengeKind.ValueType, str], None]  # returns when all hosts answer with this key authorization


def order(issuer: Issuer, account_key: bytes, host: str, publish: Publish) -> tuple[bytes, bytes]:
    """Chain and key in PEM. Raises Refused."""
    kind = CHALLENGE_KIND_DNS if host.startswith("*") else issuer.challenge
    key, account = private_key_pem(new_private_key()), josepy.JWKEC(key=load_private_key(account_key))
    with _connected(issuer, account) as server, contextlib.ExitStack() as records:
        try:
            server.new_account(
                messages.NewRegistration.from_data(email=issuer.email or None, terms_of_service_agreed=True)
            )
        except errors.ConflictError as known:
            server.net.account = messages.RegistrationResource(uri=known.location, body=messages.Registration())
        placed = server.new_order(crypto_util.make_csr(key, [host]), issuer.profile)
        for pending in (each.body for each in placed.authorizations if each.body.status != messages.STATUS_VALID):
            challenge = _offered(pending, CHALLENGES.words(kind))
            proof = f"{challenge.chall.to_partial_json()['token']}.{josepy.encode_b64jose(account.thumbprint())}"
            if kind == CHALLENGE_KIND_DNS:
                records.enter_context(_txt_record(issuer.dns_hook, host, proof))
            else:
                publish(kind, proof)
            server.answer_challenge(challenge, challenges.HTTP01Response(key_authorization=proof))  # {} for every kind
        # The library compares it with the kernel's local time.
        deadline = datetime.datetime.now() + datetime.timedelta(seconds=VALIDATION_S_MAX)  # noqa: TID251
        return server.poll_and_finalize(placed, deadline).fullchain_pem.encode(), key


def advice(issuer: Issuer, chain_pem: str) -> tuple[int | None, int]:
    """Unix times in milliseconds: when to renew, if the server says; when to ask again. Raises Refused."""
    with _connected(issuer, None) as server:
        renew, again = server.renewal_time(chain_pem.encode())
    return int(renew.timestamp() * 1000) if renew is not None else None, int(again.timestamp() * 1000)


def _offered(authorization: Any, word: str) -> Any:
    for each in authorization.challenges:
        if each.chall.to_partial_json()["type"] == word:
            return each
    raise Refused(f"the ACME server does not offer {word}", Kind.NOT_POSSIBLE)


@contextlib.contextmanager
def _connected(issuer: Issuer, account: josepy.JWK | None) -> Iterator[client.ClientV2]:
    try:
        with tempfile.NamedTemporaryFile("w") as authority:
            authority.write(issuer.ca_pem)
            authority.flush()
            trusted: Any = authority.name if issuer.ca_pem else True  # the library hands it to requests
            network = client.ClientNetwork(account, None, josepy.ES256, trusted, "fairway", REQUEST_S_MAX)
            with network.session:
                yield client.ClientV2(client.ClientV2.get_directory(issuer.directory, network), network)
    except errors.ValidationError as error:
        said = [each.error.detail for one in error.failed_authzrs for each in one.body.challenges if each.error]
        raise Refused(f"the challenge failed: {'; '.join(map(str, said))}", Kind.NOT_POSSIBLE) from error
    except (errors.Error, josepy.Error, OSError, ValueError, KeyError) as error:
        raise Refused(f"{issuer.directory}: {str(error) or type(error).__name__}", Kind.UNAVAILABLE) from error


@contextlib.contextmanager
def _txt_record(hook: str, host: str, proof: str) -> Iterator[None]:
    record = [
        f"_acme-challenge.{host.removeprefix('*.')}.",
        josepy.encode_b64jose(hashlib.sha256(proof.encode()).digest()),
    ]
    try:
        if problem := _run_hook([hook, "present", *record]):
            raise Refused(problem, Kind.NOT_POSSIBLE)
        yield
    finally:
        if problem := _run_hook([hook, "cleanup", *record]):
            logger.warning("%s", problem)


def _run_hook(command: list[str]) -> str:
    """Its output is dropped: it may show credentials. Tenants read the problem, so that does not name the program."""
    nothing = subprocess.DEVNULL
    try:
        subprocess.run(command, stdin=nothing, stdout=nothing, stderr=nothing, timeout=HOOK_S_MAX, check=True)
    except subprocess.CalledProcessError as error:
        return f"the DNS hook failed: `{command[1]}` returned exit status {error.returncode}"
    except subprocess.TimeoutExpired:
        return f"the DNS hook failed: `{command[1]}` took more than {HOOK_S_MAX} s"
    except OSError as error:
        return f"the DNS hook failed: {error.strerror}"
    return ""
