"""Authenticates to a registry with Basic credentials or Bearer tokens (distribution's "token" specification).

`Permission` is this client's authorization at one registry host. It is unrelated to the permissions of tasks.
"""

from __future__ import annotations

import base64
import itertools
import json
import random
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import httpx
import trio

from runtime.errors import AccessDenied, Unavailable
from runtime.registry import retry_plan
from runtime.registry.address import Endpoint
from runtime.registry.challenge import Challenge, find
from runtime.registry.connection_errors import reason, tries_max
from runtime.registry.credential_helper import login_from
from runtime.registry.guard import BODY_BYTES_MAX

CLIENT_ID = "fairway"
TOKEN_LIFE_S_DEFAULT = 60.0  # the specification's default
TOKEN_SPARE_S = 10.0  # stop using a token this long before it expires
TOKEN_BYTES_MAX = 64 << 10
REFRESH_USER = "<token>"
_jitter = random.SystemRandom().random


@dataclass(frozen=True)
class _Token:
    text: str
    until_s: float  # on trio's clock


class Permission:
    """Provides one host's Authorization header for each scope, caching tokens until they expire."""

    def __init__(self, endpoint: Endpoint, http: httpx.AsyncClient) -> None:
        self.endpoint = endpoint
        self.user = endpoint.user
        self._password = endpoint.password
        self._http = http
        self._tokens: dict[str, _Token] = {}
        self._basic = False
        self._lock = trio.Lock()  # parallel downloads share one token

    def headers(self, scope: str) -> dict[str, str]:
        """Returns the Authorization header, or {} if the registry has not demanded one or the token has expired."""
        if self._basic:
            return {"Authorization": self._basic_text()}
        token = self._tokens.get(scope)
        if token is None or token.until_s <= trio.current_time():
            return {}
        return {"Authorization": f"Bearer {token.text}"}

    def forget_token(self, scope: str) -> bool:
        """Drops the scope's token and returns whether there was one."""
        return self._tokens.pop(scope, None) is not None

    def can_answer(self, challenges: Sequence[Challenge], refused_headers: Mapping[str, str]) -> bool:
        """Returns whether credentials other than those in `refused_headers` may be available."""
        if find(challenges, "bearer") is not None:
            return True
        has_other_login = bool(self.endpoint.credential_helper or (self.user and not refused_headers))
        return has_other_login and find(challenges, "basic") is not None

    async def ask(
        self, challenges: Sequence[Challenge], scope: str, refused_headers: Mapping[str, str], *, redirected: bool
    ) -> None:
        """Obtains the credentials that the challenges ask for.

        Tokens and a helper's password are fetched again, since they may have expired. After a redirect the challenge's
        scope wins, since the repository may have another name. Raises AccessDenied or Unavailable.
        """
        async with self._lock:
            if self.headers(scope) != refused_headers and self.headers(scope):
                return  # another download has already obtained new credentials
            if self.endpoint.credential_helper:
                self.user, self._password = await login_from(self.endpoint.credential_helper, self.endpoint.name)
            bearer = find(challenges, "bearer")
            self._basic = bearer is None
            if bearer is not None:
                challenge_scope = bearer.parameters.get("scope", "")
                self._tokens[scope] = await self._token(
                    bearer, (challenge_scope or scope) if redirected else (scope or challenge_scope)
                )

    def _basic_text(self) -> str:
        pair = f"{self.user}:{self._password}".encode()
        return f"Basic {base64.b64encode(pair).decode()}"

    async def _token(self, challenge: Challenge, scope: str) -> _Token:
        realm = challenge.parameters.get("realm", "")
        url = urlsplit(realm)
        if url.scheme not in ("http", "https") or not url.hostname:
            raise Unavailable(f"registry {self.endpoint.name} names no place to get tokens from ({realm[:200]!r})")
        if url.scheme == "http" and not self.endpoint.plain_http:
            raise AccessDenied(
                f"registry {self.endpoint.name} would have its password sent to {realm[:200]} in the clear"
            )
        document = await self._token_document(realm, challenge.parameters.get("service", ""), scope)
        text = document.get("token") or document.get("access_token")
        expires_in = document.get("expires_in")
        if not isinstance(text, str) or not text or "\n" in text or "\r" in text:
            raise Unavailable(f"{realm} gave no token for registry {self.endpoint.name}")
        lifetime_s = (
            float(expires_in) if isinstance(expires_in, int | float) and expires_in > 0 else TOKEN_LIFE_S_DEFAULT
        )
        return _Token(text, trio.current_time() + max(lifetime_s - TOKEN_SPARE_S, TOKEN_SPARE_S))

    async def _post_or_get(self, realm: str, service: str, scope: str) -> httpx.Response:
        fields = {name: value for name, value in (("service", service), ("scope", scope)) if value}
        size_limit = {BODY_BYTES_MAX: TOKEN_BYTES_MAX}
        if self.user == REFRESH_USER:
            form = {"grant_type": "refresh_token", "client_id": CLIENT_ID, "refresh_token": self._password, **fields}
            return await self._http.post(realm, data=form, follow_redirects=True, extensions=size_limit)
        basic = {"Authorization": self._basic_text()} if self.user else {}
        query = {**fields, "scope": scope.split(), **({"account": self.user} if self.user else {})}
        url = httpx.URL(realm).copy_merge_params(query)
        # httpx drops Authorization on a redirect to another host.
        return await self._http.get(url, headers=basic, follow_redirects=True, extensions=size_limit)

    async def _last_response(self, realm: str, service: str, scope: str) -> httpx.Response:
        """Requests a token, with the same retry policy as requests to the registry."""
        for attempt in itertools.count(1):
            try:
                response = await self._post_or_get(realm, service, scope)
            except (httpx.HTTPError, httpx.InvalidURL) as error:
                if not isinstance(error, httpx.TransportError) or attempt >= tries_max(error):
                    raise Unavailable(
                        f"{realm}, which gives tokens for registry {self.endpoint.name}, does not answer: "
                        f"{reason(error)}"
                    ) from error
                await trio.sleep(retry_plan.wait_s(attempt, _jitter()))
                continue
            retry_after = response.headers.get("Retry-After", "")
            wait_s = retry_plan.repeat_after_s(response.status_code, retry_after, attempt, _jitter(), time.time())
            if wait_s is None:
                break
            await trio.sleep(wait_s)
        return response

    async def _token_document(self, realm: str, service: str, scope: str) -> dict[str, Any]:
        response = await self._last_response(realm, service, scope)
        if response.status_code in (400, 401, 403):
            if helper := self.endpoint.credential_helper:
                raise AccessDenied(f"registry {self.endpoint.name} does not accept the login that {helper} gave")
            problem = "does not accept the user or password" if self.user else "gives no token to strangers"
            raise AccessDenied(
                f"registry {self.endpoint.name} {problem}: `fairway registry login {self.endpoint.name}`"
            )
        if response.status_code != 200 or len(response.content) > TOKEN_BYTES_MAX:
            raise Unavailable(f"{realm} gave no token: HTTP status {response.status_code}")
        try:
            document = json.loads(response.content)
        except (ValueError, RecursionError):
            document = None
        if not isinstance(document, dict):
            raise Unavailable(f"{realm} gave no token: its answer is not JSON")
        return document
