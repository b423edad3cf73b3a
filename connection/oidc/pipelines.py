"""Logs in a pipeline with the ID token that its CI system issues.

`link` is the decoded login link, which holds the cluster's addresses and names the OIDC provider.
"""

from __future__ import annotations

import http.client
import json
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

from connection.credentials.exchange import Answer
from connection.credentials.token_session import TokenSession
from connection.failure import EXIT_UNREACHABLE, EXIT_USAGE, CommandFailed
from connection.oidc.steps import Result, take_step
from proto.accounts_api_pb2 import Ticket
from proto.formats import keys, tickets
from proto.oidc_pb2 import OidcProvider, OidcReply, OidcStep

TOKEN_BYTES_MAX = 48 << 10
REQUEST_SECONDS_MAX = 10.0
RETRY_WAITS_SECONDS = (1.0, 3.0, 8.0)  # in total, longer than the leader's pause after a provider has failed


class PipelineSession(TokenSession):
    """Authenticates with FAIRWAY_LOGIN. Caches nothing on disk, where a shared runner's next job would find it."""

    variable = "FAIRWAY_LOGIN"
    kind = tickets.LOGIN

    def __init__(self, environment: Mapping[str, str]) -> None:
        super().__init__(environment)
        if self._ticket.oidc.kind == OidcProvider.KIND_LOGIN:
            raise CommandFailed(self.variable, "this link is for people; unset it, and pass it to `fairway auth login`")
        self._environment = environment

    def _exchange(self, ticket: Ticket, patient: bool) -> Answer:
        try:
            return log_in(self.variable, ticket, self._key, self._environment).answer
        except CommandFailed as failure:  # the job's ID token may expire long before its certificate
            # `patient` is false while the certificate is still valid. The caller then keeps it after EXIT_UNREACHABLE.
            raise failure if patient else CommandFailed("", str(failure), EXIT_UNREACHABLE) from None


def log_in(
    operation: str, link: Ticket, key: keys.PrivateKey, environment: Mapping[str, str], file: str = ""
) -> Result:
    step = OidcStep(pipeline_token=_id_token(operation, link, environment, file))
    for wait_s in RETRY_WAITS_SECONDS:
        result = take_step(operation, link, step, key)
        if result.reply.outcome != OidcReply.OUTCOME_UNAVAILABLE:
            return result.require_done(operation)
        time.sleep(wait_s)
    return take_step(operation, link, step, key).require_done(operation)


def _id_token(operation: str, link: Ticket, environment: Mapping[str, str], file: str) -> str:
    if not file and (token := environment.get("FAIRWAY_ID_TOKEN")):
        return _check_token(operation, token.encode(errors="replace"), "FAIRWAY_ID_TOKEN")
    if file := file or environment.get("FAIRWAY_ID_TOKEN_FILE", ""):
        try:
            if file == "-":
                return _check_token(operation, sys.stdin.buffer.read(TOKEN_BYTES_MAX + 1), "standard input")
            with Path(file).open("rb") as stream:
                return _check_token(operation, stream.read(TOKEN_BYTES_MAX + 1), "the ID token's file")
        except OSError as error:  # omit the file name, in case the token was given in its place
            raise CommandFailed(operation, f"cannot read the ID token's file: {error.strerror}", EXIT_USAGE) from None
    if link.oidc.kind != OidcProvider.KIND_GITHUB:
        hint = f'id_tokens: {{FAIRWAY_ID_TOKEN: {{aud: "{link.oidc.audience}"}}}}'
        raise CommandFailed(operation, f"FAIRWAY_ID_TOKEN is not set; give the job `{hint}`", EXIT_USAGE)
    url, bearer = (environment.get(f"ACTIONS_ID_TOKEN_REQUEST_{name}", "") for name in ("URL", "TOKEN"))
    if not url or not bearer:
        problem = "GitHub offers this job no ID token; it needs `permissions: {id-token: write}`, which forks never get"
        raise CommandFailed(operation, problem, EXIT_USAGE)
    return _check_token(operation, _from_github(operation, url, bearer, link.oidc.audience), "GitHub's answer")


def _check_token(operation: str, content: bytes, source: str) -> str:
    token = content.decode("utf-8-sig", errors="replace").strip()
    if len(content) > TOKEN_BYTES_MAX or token.count(".") != 2 or not token.isascii():
        raise CommandFailed(operation, f"{source} does not hold an ID token", EXIT_USAGE)
    return token


def _from_github(operation: str, url: str, bearer: str, audience: str) -> bytes:
    problem = ""
    for wait_s in (0.0, *RETRY_WAITS_SECONDS):
        time.sleep(wait_s)
        try:
            return _request(url, bearer, audience)
        except urllib.error.HTTPError as error:
            error.close()
            problem = f"status {error.code}"
            if error.code < 500 and error.code != 429:
                break
        except (OSError, http.client.HTTPException) as error:
            problem = str(getattr(error, "reason", "") or type(error).__name__)
        except (ValueError, KeyError, TypeError):  # their messages may contain the bearer token
            problem = "the request or its answer is malformed"
            break
    raise CommandFailed(operation, f"ACTIONS_ID_TOKEN_REQUEST_URL gave no ID token: {problem}", EXIT_UNREACHABLE)


def _request(url: str, bearer: str, audience: str) -> bytes:
    parts = urlsplit(url)
    if parts.scheme not in ("https", "http"):
        raise ValueError("not an HTTP URL")
    query = urlencode({**dict(parse_qsl(parts.query)), "audience": audience})
    request = urllib.request.Request(parts._replace(query=query).geturl())  # noqa: S310
    request.add_unredirected_header("Authorization", f"Bearer {bearer}")
    with urllib.request.urlopen(request, timeout=REQUEST_SECONDS_MAX) as response:  # noqa: S310
        return str(json.loads(response.read(2 * TOKEN_BYTES_MAX))["value"]).encode()
