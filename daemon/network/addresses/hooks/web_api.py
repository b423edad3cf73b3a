"""Provides a client for the APIs of DNS and cloud providers: JSON over HTTPS with a bearer token."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

import httpx

from daemon.network.addresses.hooks.provider import Failure
from proto.rules.addresses import is_loopback

REQUEST_S_MAX = 10
TTL_S_MIN = 60  # Hetzner and Cloudflare refuse less


class ApiFailure(Failure):
    """Reports an API error. `code` is the provider's name or number for it."""

    def __init__(self, text: str, code: object) -> None:
        super().__init__(text)
        self.code = code


class WebApi:
    """Calls a provider's API. `error_of` extracts the code and message from the body of an error response."""

    def __init__(self, url: str, token: str, error_of: Callable[[Any], tuple[object, str]]) -> None:
        parts = urlsplit(url)
        self._host = parts.hostname or ""
        self._error_of = error_of
        if parts.scheme != "https" and not (parts.scheme == "http" and is_loopback(self._host)):
            raise Failure("the URL of the API must begin with https://")
        if not (token.isascii() and token.isprintable()):
            raise Failure("the token has characters that no token has")
        headers = {"Authorization": f"Bearer {token}", "User-Agent": "fairway"}
        self._client = httpx.Client(base_url=url, headers=headers, timeout=REQUEST_S_MAX)

    def get(self, path: str, **query: str | int) -> Any:
        return self.call("GET", path, params=query)

    def post(self, path: str, body: object) -> Any:
        return self.call("POST", path, json=body)

    def call(self, method: str, path: str, **options: Any) -> Any:
        """Sends a request and returns the parsed JSON body. Raises Failure."""
        try:
            response = self._client.request(method, path, **options, headers={"Connection": "close"})
        except httpx.HTTPError as error:
            raise Failure(f"{self._host} cannot be reached: {str(error) or type(error).__name__}") from None
        try:
            body = response.json()
            if response.is_success:
                return body
            code, message = self._error_of(body)
        except (ValueError, LookupError, TypeError):
            code = None
            message = "not an answer of the API"
        raise ApiFailure(f"{self._host} answers {response.status_code}: {message}", code)
