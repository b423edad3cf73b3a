"""Fetches manifests and blobs from a registry, with authentication, retries and resumed downloads.

Follows https://github.com/opencontainers/distribution-spec (pull) and its predecessor, Docker's registry API.

A `Permission` holds the credentials and tokens for one registry host.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import logging
import random
import re
import ssl
import time
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from dataclasses import dataclass

import certifi
import httpcore
import httpx
import trio

from proto.process.tls import client_context
from runtime.errors import AccessDenied, InvalidImage, InvalidRequest, NotFound, Unavailable
from runtime.images import manifests as image_model
from runtime.images.manifests import Blob
from runtime.registry import guard, retry_plan
from runtime.registry.address import Endpoint, EndpointOf, MayConnect
from runtime.registry.challenge import find, parse_challenges
from runtime.registry.connection_errors import reason, tls_failure, tries_max
from runtime.registry.credential_helper import login_from
from runtime.registry.permission import Permission
from spec.registries import registry_name

log = logging.getLogger(__name__)

CONNECT_TIMEOUT_S = 10.0
SILENCE_S_MAX = 30.0  # read and write timeout
CHUNK_BYTES = 256 << 10
READ_BYTES_MAX = 1 << 20
REDIRECTS_MAX = 5
ERROR_TEXT_LENGTH_MAX = 300
RESUMES_MAX = 50  # download attempts per blob
CONNECTIONS_MAX = 8
HOSTS_MAX = 1_000  # hosts that one registry may redirect to during one pull
AUTH_ATTEMPTS_MAX = 2  # authentication attempts per request, since a token may have expired
TAGS_PER_PAGE = 1_000
TAG_PAGES_MAX = 1_000
TAGS_BYTES_MAX = 16 << 20
_TAG = re.compile(r"\w[\w.-]{0,127}", re.ASCII)
_jitter = random.SystemRandom().random
MANIFEST_ACCEPT = ", ".join((*image_model.MANIFEST_TYPES, *image_model.INDEX_TYPES))
# Each read passes through trio, h11, httpcore and httpx. There is no option for its size, which is 64 KiB.
httpcore.AsyncHTTP11Connection.READ_NUM_BYTES = READ_BYTES_MAX


@dataclass(frozen=True)
class Document:
    """Holds a manifest or index as the registry sent it."""

    data: bytes
    media_type: str

    @property
    def digest(self) -> str:
        return image_model.digest_of(self.data)


class RegistryClient:
    """Reads from one registry. Create it with `opened`. Methods raise RuntimeFailure naming the registry."""

    def __init__(self, endpoint: Endpoint, http: httpx.AsyncClient, endpoint_of: EndpointOf) -> None:
        self.endpoint = endpoint
        self._http = http
        self._endpoint_of = endpoint_of
        self._auth_by_origin = {_origin(httpx.URL(endpoint.base_url)): Permission(endpoint, http)}

    @classmethod
    @contextlib.asynccontextmanager
    async def opened(
        cls, endpoint: Endpoint, endpoint_of: EndpointOf = Endpoint, may_connect: MayConnect | None = None
    ) -> AsyncIterator[RegistryClient]:
        """Yields a client and closes its connections afterwards.

        `endpoint_of` supplies the logins for redirect targets. Raises InvalidRequest if the CA certificate is invalid.
        """
        verify = await trio.to_thread.run_sync(_trust, endpoint)
        async with httpx.AsyncClient(
            verify=verify,
            timeout=httpx.Timeout(SILENCE_S_MAX, connect=CONNECT_TIMEOUT_S, pool=None),
            limits=httpx.Limits(max_connections=CONNECTIONS_MAX),
            max_redirects=REDIRECTS_MAX,
            headers={"User-Agent": "fairway"},
            event_hooks=guard.hooks(may_connect),
        ) as http:
            yield cls(endpoint, http, endpoint_of)

    async def check(self) -> None:
        """Checks that the registry responds and accepts the login. Raises AccessDenied or Unavailable."""
        if self.endpoint.credential_helper:  # test the helper even if the registry asks for no login
            await login_from(self.endpoint.credential_helper, self.endpoint.name)
        async with self._request("GET", "/v2/", "", {}, "its API"):
            pass

    async def digest_of(self, repository: str, reference: str) -> str:
        """Returns a tag's current digest, or "" if the registry does not report it.

        Uses HEAD, which Docker Hub does not count as a pull. Raises NotFound.
        """
        path = f"/v2/{repository}/manifests/{reference}"
        headers = {"Accept": MANIFEST_ACCEPT}
        async with self._request("HEAD", path, _scope(repository), headers, f"{repository}:{reference}") as response:
            text = response.headers.get("Docker-Content-Digest", "")
        try:
            return image_model.checked_digest(text, "the registry's answer") if text else ""
        except InvalidImage:
            return ""

    async def manifest(self, repository: str, reference: str) -> Document:
        """Fetches a manifest or index, verifying it if requested by digest. Raises NotFound or InvalidImage."""
        path = f"/v2/{repository}/manifests/{reference}"
        headers = {"Accept": MANIFEST_ACCEPT}
        separator = "@" if reference.startswith("sha256:") else ":"
        what = f"{repository}{separator}{reference}"
        async with self._request("GET", path, _scope(repository), headers, what) as response:
            kind = response.headers.get("Content-Type", "").partition(";")[0].strip()
            data = await self._body(response, image_model.DOCUMENT_BYTES_MAX, f"the manifest of {what}")
        document = Document(data, kind)
        if separator == "@" and document.digest != reference:
            raise InvalidImage(f"registry {self.endpoint.name} sent something else for {what}")
        return document

    async def tags(self, repository: str) -> list[str]:
        """Lists all tags. Uses only the query of a pagination link, so that it cannot lead to another host."""
        tag_names: list[str] = []
        query = f"n={TAGS_PER_PAGE}"
        remaining_bytes = TAGS_BYTES_MAX
        what = f"the tags of {repository}"
        for _ in range(TAG_PAGES_MAX):
            path = f"/v2/{repository}/tags/list?{query}"
            async with self._request("GET", path, _scope(repository), {}, what) as response:
                data = await self._body(response, remaining_bytes, f"the list of {what}")
            remaining_bytes -= len(data)
            try:
                tag_names += filter(_TAG.fullmatch, json.loads(data)["tags"] or ())
            except (ValueError, KeyError, TypeError, RecursionError):
                raise InvalidImage(f"registry {self.endpoint.name} sent something else for {what}") from None
            if not (query := response.links.get("next", {}).get("url", "").partition("?")[2]):
                return tag_names
        raise Unavailable(f"registry {self.endpoint.name} has more than {TAG_PAGES_MAX} pages of {what}")

    async def _body(self, response: httpx.Response, bytes_max: int, what: str) -> bytes:
        data = bytearray()
        try:
            async for chunk in response.aiter_bytes(CHUNK_BYTES):
                data += chunk
                if len(data) > bytes_max:
                    raise InvalidImage(f"{what} is larger than a document may be")
        except httpx.HTTPError as error:
            raise self._connection_error(error) from error
        return bytes(data)

    async def blob(self, repository: str, blob: Blob, start_bytes: int = 0) -> AsyncGenerator[bytes, None]:
        """Yields a blob from `start_bytes`, resuming interrupted downloads (Range, RFC 9110, 14).

        The caller must verify the data. Raises NotFound or Unavailable.
        """
        offset = start_bytes
        stalled_attempts = 0
        for _ in range(RESUMES_MAX):
            attempt_start = offset
            try:
                async with contextlib.aclosing(self._download_from(repository, blob, offset)) as chunks:
                    async for chunk in chunks:
                        offset += len(chunk)
                        yield chunk
                if offset >= blob.size_bytes:
                    return
                failure: Exception = Unavailable(f"registry {self.endpoint.name} sent {blob.digest} in part only")
            except httpx.HTTPError as error:
                failure = self._connection_error(error)
            stalled_attempts = 0 if offset > attempt_start else stalled_attempts + 1
            if stalled_attempts >= retry_plan.TRIES_MAX:
                raise failure
            log.info("%s: going on at byte %d of %d", failure, offset, blob.size_bytes)
            await trio.sleep(retry_plan.wait_s(stalled_attempts + 1, _jitter()))
        raise Unavailable(f"registry {self.endpoint.name} breaks off again and again while it sends {blob.digest}")

    async def _download_from(self, repository: str, blob: Blob, offset: int) -> AsyncGenerator[bytes, None]:
        headers = {"Accept-Encoding": "identity"}
        if offset:
            headers["Range"] = f"bytes={offset}-"
        path = f"/v2/{repository}/blobs/{blob.digest}"
        async with self._request("GET", path, _scope(repository), headers, f"{repository}, {blob.digest}") as response:
            bytes_to_skip = 0 if response.status_code == 206 else offset  # a server may ignore Range
            if response.status_code == 206 and not _begins_at(response, offset):
                raise Unavailable(f"registry {self.endpoint.name} sent another part of {blob.digest} than was asked")
            batch = list[bytes]()
            batch_bytes = 0
            try:
                # With a chunk size, httpx would lose its buffered bytes when the connection breaks.
                async for chunk in response.aiter_raw():
                    batch.append(chunk[bytes_to_skip:])
                    batch_bytes += len(batch[-1])
                    bytes_to_skip = max(0, bytes_to_skip - len(chunk))
                    if batch_bytes >= CHUNK_BYTES:
                        yield b"".join(batch)
                        batch = []
                        batch_bytes = 0
            except httpx.HTTPError:
                if batch_bytes:
                    yield b"".join(batch)
                raise
            if batch_bytes:
                yield b"".join(batch)

    @contextlib.asynccontextmanager
    async def _request(
        self, method: str, path: str, scope: str, headers: Mapping[str, str], what: str
    ) -> AsyncIterator[httpx.Response]:
        """Yields a successful response with its body unread."""
        response = await self._send_with_retries(method, path, scope, headers, what)
        try:
            yield response
        finally:
            with trio.CancelScope(shield=True):
                await response.aclose()

    async def _send_with_retries(
        self, method: str, path: str, scope: str, headers: Mapping[str, str], what: str
    ) -> httpx.Response:
        for attempt in itertools.count(1):
            try:
                response = await self._follow_redirects(
                    method, httpx.URL(f"{self.endpoint.base_url}{path}"), scope, headers
                )
            except httpx.TransportError as error:
                if attempt >= tries_max(error):
                    raise self._connection_error(error) from error
                await trio.sleep(retry_plan.wait_s(attempt, _jitter()))
                continue
            except (httpx.HTTPError, httpx.InvalidURL) as error:
                raise self._connection_error(error) from error
            if response.status_code in (200, 206):
                break
            message = await _read_error_text(response)
            wait_s = retry_plan.repeat_after_s(
                response.status_code, response.headers.get("Retry-After", ""), attempt, _jitter(), time.time()
            )
            if wait_s is None:
                raise self._status_error(response, what, message)
            await trio.sleep(wait_s)
        return response

    async def _follow_redirects(
        self, method: str, url: httpx.URL, scope: str, headers: Mapping[str, str]
    ) -> httpx.Response:
        """Follows redirects and returns the final response. Each host receives only its own credentials."""
        for hop in range(REDIRECTS_MAX + 1):
            auth = self._auth_for(url)
            for attempt in range(AUTH_ATTEMPTS_MAX + 1):
                auth_headers = auth.headers(scope)
                request = self._http.build_request(method, url, headers={**headers, **auth_headers})
                response = await self._http.send(request, stream=True)
                if response.status_code != 401 or attempt == AUTH_ATTEMPTS_MAX:
                    break
                challenges = parse_challenges(response.headers.get_list("WWW-Authenticate"))
                if attempt == 0 and auth_headers and not find(challenges, "bearer") and auth.forget_token(scope):
                    # Retry without the token: Harbor sends a Bearer challenge only if the request has no token.
                    await _read_error_text(response)
                elif auth.can_answer(challenges, auth_headers):
                    await _read_error_text(response)
                    await auth.ask(challenges, scope, auth_headers, redirected=hop > 0)
                else:
                    break
            if response.next_request is None:
                return response
            await _read_error_text(response)
            url = response.next_request.url
        raise Unavailable(f"registry {self.endpoint.name} redirects a request more than {REDIRECTS_MAX} times")

    def _auth_for(self, url: httpx.URL) -> Permission:
        origin = _origin(url)
        if origin not in self._auth_by_origin:
            if len(self._auth_by_origin) >= HOSTS_MAX:
                raise Unavailable(f"registry {self.endpoint.name} redirects to more than {HOSTS_MAX} hosts")
            self._auth_by_origin[origin] = Permission(self._endpoint_at(url), self._http)
        return self._auth_by_origin[origin]

    def _endpoint_at(self, url: httpx.URL) -> Endpoint:
        """Returns the settings for a redirect target. A login is sent over plain HTTP only if so configured."""
        name = url.netloc.decode()
        with contextlib.suppress(ValueError):
            name = registry_name(name)
        endpoint = self.endpoint if name == self.endpoint.name else self._endpoint_of(name)
        return endpoint if url.scheme == "https" or endpoint.plain_http else Endpoint(name, plain_http=True)

    def _status_error(self, response: httpx.Response, what: str, message: str) -> Exception:
        name = self.endpoint.name
        status = response.status_code
        detail = f" ({message})" if message else ""
        if status in (401, 403):
            auth = self._auth_for(response.url)
            who = f"user {auth.user}" if auth.user else "strangers"
            if (other_name := auth.endpoint.name) != name:
                advice = f"; if it is a registry, try `fairway registry login {other_name}`" if status == 401 else ""
                return AccessDenied(
                    f"registry {name} redirects to {other_name}, which does not let {who} read {what}{detail}{advice}"
                )
            return AccessDenied(
                f"registry {name} does not let {who} read {what}{detail}: it is not there, or "
                f"`fairway registry login {name}` is needed"
            )
        if status == 404:
            return NotFound(f"registry {name} has no {what}{detail}")
        if status == 429:
            wait_s = retry_plan.parse_retry_after(response.headers.get("Retry-After", ""), time.time())
            when = f"in {round(wait_s / 60)} minutes" if wait_s else "later"
            return Unavailable(
                f"registry {name} limits how much may be pulled{detail}: try again {when}, log in "
                f"(`fairway registry login {name}`), or name a mirror"
            )
        return Unavailable(f"registry {name} answers {what} with HTTP status {status}{detail}")

    def _connection_error(self, error: Exception) -> Exception:
        name = self.endpoint.name
        failure = tls_failure(error)
        if isinstance(failure, ssl.SSLCertVerificationError):
            return Unavailable(
                f"registry {name} shows a certificate that is not trusted ({failure.verify_message}): "
                f"give the cluster its CA, `fairway registry set {name} --ca FILE`"
            )
        if failure is not None and failure.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
            return Unavailable(
                f"registry {name} does not speak TLS: where that is meant, `fairway registry set {name} --insecure`"
            )
        return Unavailable(f"registry {name} does not answer: {reason(error)}")


def _origin(url: httpx.URL) -> tuple[str, bytes]:
    return url.scheme, url.netloc


def _scope(repository: str) -> str:
    return f"repository:{repository}:pull"


def _begins_at(response: httpx.Response, offset: int) -> bool:
    text: str = response.headers.get("Content-Range", "")
    return text.removeprefix("bytes").strip().partition("-")[0] == str(offset)


async def _read_error_text(response: httpx.Response) -> str:
    """Returns a response's error messages (distribution-spec, "Error Codes") and closes it."""
    data = b""
    with contextlib.suppress(httpx.HTTPError):
        async for chunk in response.aiter_bytes(4096):
            data += chunk
            if len(data) > 64 << 10:
                break
    with trio.CancelScope(shield=True):
        await response.aclose()
    try:
        errors = json.loads(data)["errors"]
        texts = [str(error.get("message") or error.get("code")) for error in errors]
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        return ""
    line = "; ".join(" ".join(text.split()) for text in texts)
    return line[:ERROR_TEXT_LENGTH_MAX]


def _trust(endpoint: Endpoint) -> ssl.SSLContext | bool:
    """Returns the `verify` setting for httpx, which trusts the system's CAs and the endpoint's."""
    if endpoint.plain_http and not endpoint.authority_pem:
        return True  # default verification, in case it redirects to HTTPS
    context = client_context(ca_file=certifi.where())
    context.load_default_certs()  # the system's, which an administrator may have added to
    if endpoint.authority_pem:
        try:
            context.load_verify_locations(cadata=endpoint.authority_pem)
        except ssl.SSLError as error:
            raise InvalidRequest(f"the CA for registry {endpoint.name} is not a PEM certificate: {error}") from error
    return context
