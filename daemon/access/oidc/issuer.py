"""Implements the leader's client for an identity provider: discovery, keys, and the OAuth 2.0 endpoints."""

from __future__ import annotations

import base64
import importlib
import json
import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote_plus, urlsplit

import trio

from daemon.access.oidc.claims import Claims, check_claims, quote_untrusted, values_of
from daemon.access.oidc.http import Request, Web
from daemon.access.oidc.providers import url_problem
from daemon.node.errors import Kind, Refused
from proto.oidc_pb2 import OidcProvider, OidcReply
from proto.process import clock
from proto.rules.addresses import is_loopback

FRESH_S = 600.0  # keys are fetched again after this time, so that a withdrawn key is no longer accepted
STALE_S_MAX = 24 * 3600.0  # how long cached keys are used while the provider is down
REFETCH_S_MIN = 10.0  # minimum time between fetches that follow a failure or a token with an unknown key
REQUESTS_AT_ONCE_MAX = 16
SCOPES = ("profile", "email", "groups", "offline_access")  # requested if the provider supports them


class OAuthError(Refused):
    """Reports an error response (RFC 6749, section 5.2); `code` is its `error`."""


@dataclass(frozen=True)
class _Discovery:
    configuration: Mapping[str, Any]
    keys: list[Any]
    at_s: float


class Issuer:
    """Calls a provider with one version of its settings. Methods raise Refused, UNAVAILABLE if a retry may help."""

    def __init__(self, provider: OidcProvider, client_secret: str, web: Web) -> None:
        self.provider = provider
        self._client_secret = client_secret
        self._web = web
        self._cache: _Discovery | None = None
        self._fetch_lock = trio.Lock()
        self._failure: Refused | None = None
        self._failed_s = self._unknown_key_s = -math.inf
        self._requests_in_flight = 0

    async def check(self) -> None:
        """Checks that the provider is reachable and, if it is for logins, has the endpoints of the device flow."""
        await self._discover()
        if self.provider.kind == OidcProvider.KIND_LOGIN:
            await self._endpoint("device_authorization_endpoint")
            await self._endpoint("token_endpoint")

    async def verify(self, token: str) -> Claims:
        await _load_signatures()
        from daemon.access.oidc import signatures

        claims: Claims | None = signatures.verified_claims(token, (await self._discover()).keys)
        if claims is None:
            claims = signatures.verified_claims(token, (await self._discover(key_unknown=True)).keys)
        if claims is None:
            if self._failure is not None:
                raise Refused(self._failure.message, Kind.UNAVAILABLE)
            raise Refused(f"the token is not signed by any key of {self.provider.issuer}", Kind.DENIED)
        check_claims(self.provider, claims, clock.unix_s())
        return claims

    async def begin_login(self, code_challenge: str) -> OidcReply.Device:
        supported_scopes = await self._supported_values("scopes_supported") or [
            scope for scope in SCOPES if scope != "groups"
        ]
        scopes = self.provider.scopes or [scope for scope in SCOPES if scope in supported_scopes]
        form = {"scope": " ".join(dict.fromkeys(["openid", *scopes]))}
        if await self._has_pkce():
            form |= {"code_challenge": code_challenge, "code_challenge_method": "S256"}
        response = await self._post("device_authorization_endpoint", form)
        device = OidcReply.Device(
            device_code=_text(response, "device_code"),
            user_code=_text(response, "user_code"),
            verification_uri=_text(response, "verification_uri") or _text(response, "verification_url"),
            verification_uri_complete=_text(response, "verification_uri_complete"),
            expires_in_s=_seconds(response, "expires_in", 600),
            interval_s=_seconds(response, "interval", 5),
        )
        if not (device.device_code and device.user_code and device.verification_uri):
            raise self._unusable("its answer lacks the device code, the user code or the address to visit")
        return device

    async def redeem(self, device_code: str, code_verifier: str) -> Mapping[str, Any]:
        form = {"grant_type": "urn:ietf:params:oauth:grant-type:device_code", "device_code": device_code}
        if await self._has_pkce():
            form["code_verifier"] = code_verifier
        return await self._post("token_endpoint", form)

    async def refresh(self, refresh_token: str) -> Mapping[str, Any]:
        return await self._post("token_endpoint", {"grant_type": "refresh_token", "refresh_token": refresh_token})

    async def revoke(self, refresh_token: str) -> None:
        if "revocation_endpoint" in (await self._discover()).configuration:
            await self._post("revocation_endpoint", {"token": refresh_token, "token_type_hint": "refresh_token"})

    async def person(self, tokens: Mapping[str, Any], wanted_claims: list[str]) -> Claims:
        """Returns the user's claims from a token response.

        Queries the userinfo endpoint only if the ID token lacks one of `wanted_claims`, or is missing, which is allowed
        after a refresh.
        """
        claims = await self.verify(token) if (token := _text(tokens, "id_token")) else {}
        if claims and all(values_of(claims, name) for name in wanted_claims):
            return claims
        userinfo = await self._userinfo(_text(tokens, "access_token"))
        if not claims and not _text(userinfo, "sub"):
            raise self._unusable("it sent no ID token, and its userinfo endpoint does not say who logged in")
        if claims and userinfo and userinfo.get("sub") != claims["sub"]:
            raise self._unusable("its userinfo endpoint describes somebody other than the ID token")
        if "email" in claims and claims["email"] != userinfo.get("email"):
            userinfo = {name: value for name, value in userinfo.items() if name != "email_verified"}
        return {**userinfo, **claims}

    async def _userinfo(self, access_token: str) -> Mapping[str, Any]:
        is_usable = access_token and access_token.isascii() and access_token.isprintable()
        if not is_usable or "userinfo_endpoint" not in (await self._discover()).configuration:
            return {}
        url = await self._endpoint("userinfo_endpoint")
        status, response = await self._send(url, authorization=f"Bearer {access_token}")
        return response if status == 200 else {}

    async def _has_pkce(self) -> bool:
        return "S256" in await self._supported_values("code_challenge_methods_supported")

    async def _supported_values(self, name: str) -> list[str]:
        return values_of((await self._discover()).configuration, name)

    async def _post(self, endpoint: str, form: Mapping[str, str]) -> Mapping[str, Any]:
        url = await self._endpoint(endpoint)
        client = self.provider.audience
        secret = self._client_secret
        form = {**form, "client_id": client}
        auth_methods = [(form, "")]
        if secret:  # providers list both methods, but accept only the one that the client was registered with
            basic = base64.b64encode(f"{quote_plus(client)}:{quote_plus(secret)}".encode()).decode()
            auth_methods = [(form, f"Basic {basic}"), ({**form, "client_secret": secret}, "")]
            supported_methods = await self._supported_values("token_endpoint_auth_methods_supported")
            if "client_secret_post" in supported_methods and "client_secret_basic" not in supported_methods:
                del auth_methods[0]
            elif "client_secret_post" in supported_methods and endpoint == "device_authorization_endpoint":
                auth_methods.reverse()  # Dex ignores Basic here, and refuses only after the person has logged in
        for fields, authorization in auth_methods:
            status, response = await self._send(url, fields, authorization)
            if status != 401 and response.get("error") not in ("invalid_client", "unauthorized_client"):
                break
        if error := _text(response, "error"):
            problem = f"{error}: {response['error_description']}" if _text(response, "error_description") else error
            for name in ("device_code", "refresh_token", "token"):
                problem = problem.replace(form[name], "...") if form.get(name) else problem
            problem = problem.replace(secret, "...") if secret else problem
            raise OAuthError(
                f"{self.provider.issuer} refused with {quote_untrusted(problem)}", Kind.NOT_POSSIBLE, error
            )
        if not 200 <= status < 300:
            raise self._unusable(f"its {endpoint} answers with status {status}")
        return response

    async def _endpoint(self, name: str) -> str:
        return self._url_in((await self._discover()).configuration, name)

    def _url_in(self, configuration: Mapping[str, Any], name: str) -> str:
        url = _text(configuration, name)
        if not url:
            raise self._unusable(f"its configuration has no {name}")
        if problem := url_problem(url):
            raise self._unusable(f"its {name} {problem}")
        if is_loopback(urlsplit(url).hostname or "") and not is_loopback(urlsplit(self.provider.issuer).hostname or ""):
            raise self._unusable(f"its {name} is a loopback address")
        return url

    async def _discover(self, key_unknown: bool = False) -> _Discovery:
        """Returns the provider's configuration and keys.

        Only one caller fetches them at a time, and callers that can use the cache do not wait for it.
        """
        if not key_unknown and (
            cached_discovery := self._cached_within(STALE_S_MAX if self._fetch_lock.locked() else FRESH_S)
        ):
            return cached_discovery
        async with self._fetch_lock:
            now_s = trio.current_time()
            needs_fetch = (
                now_s - self._unknown_key_s >= REFETCH_S_MIN if key_unknown else self._cached_within(FRESH_S) is None
            )
            if needs_fetch and now_s - self._failed_s >= REFETCH_S_MIN:
                self._unknown_key_s = now_s if key_unknown else self._unknown_key_s
                try:
                    self._cache = await self._fetch()
                    self._failure = None
                except Refused as refused:
                    self._failure = refused
                    self._failed_s = trio.current_time()
        if cached_discovery := self._cached_within(STALE_S_MAX):
            return cached_discovery
        assert self._failure is not None
        raise Refused(self._failure.message, self._failure.kind)

    def _cached_within(self, age_s: float) -> _Discovery | None:
        return self._cache if self._cache and trio.current_time() - self._cache.at_s < age_s else None

    async def _fetch(self) -> _Discovery:
        configuration = await self._get(f"{self.provider.issuer}/.well-known/openid-configuration")
        if _text(configuration, "issuer").rstrip("/") != self.provider.issuer:
            raise self._unusable(
                f"it calls itself {quote_untrusted(configuration.get('issuer'))}; use that as --issuer"
            )
        key_set = await self._get(self._url_in(configuration, "jwks_uri"))
        await _load_signatures()
        from daemon.access.oidc import signatures

        keys = await trio.to_thread.run_sync(signatures.signing_keys, key_set)
        if not keys:
            raise self._unusable("it publishes no RSA, EC or OKP key for signatures")
        return _Discovery(configuration, keys, trio.current_time())

    async def _get(self, url: str) -> Mapping[str, Any]:
        status, response = await self._send(url)
        if status != 200 or not response:
            raise self._unusable(f"{quote_untrusted(url)} answers with status {status} instead of a JSON document")
        return response

    async def _send(
        self, url: str, form: Mapping[str, str] | None = None, authorization: str = ""
    ) -> tuple[int, Mapping[str, Any]]:
        """Returns the status and the JSON body, which is empty if it is not a JSON object."""
        issuer = self.provider.issuer
        if self._requests_in_flight >= REQUESTS_AT_ONCE_MAX:
            raise Refused(f"{REQUESTS_AT_ONCE_MAX} requests are waiting for {issuer}; try again", Kind.UNAVAILABLE)
        self._requests_in_flight += 1
        try:
            status, body = await self._web.send(Request(url, self.provider.ca_pem, form, authorization))
        except OSError as error:
            raise Refused(f"the leader cannot reach {issuer}: {error}", Kind.UNAVAILABLE) from error
        finally:
            self._requests_in_flight -= 1
        try:
            response = json.loads(body)
        except (ValueError, RecursionError):
            response = None
        response = response if isinstance(response, dict) else {}
        code = response.get("error")
        if status >= 500 or code == "temporarily_unavailable" or (status == 429 and code != "slow_down"):
            raise Refused(f"{issuer} answers with status {status}; try again", Kind.UNAVAILABLE)
        return status, response

    def _unusable(self, problem: str) -> Refused:
        return Refused(f"{self.provider.issuer} cannot be used: {problem}", Kind.NOT_POSSIBLE)


async def _load_signatures() -> None:
    """Imports the signatures module in a thread, as the first import of joserfc is slow."""
    await trio.to_thread.run_sync(importlib.import_module, "daemon.access.oidc.signatures")


def _text(response: Mapping[str, Any], name: str) -> str:
    value = response.get(name)
    return value.encode(errors="replace").decode() if isinstance(value, str) else ""


def _seconds(response: Mapping[str, Any], name: str, default: int) -> int:
    """Reads a number of seconds, which some providers send as a string."""
    text = str(response.get(name))
    return min(int(text), 3600) or default if text.isdecimal() and len(text) < 10 else default
