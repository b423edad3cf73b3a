"""Sends signed requests to the S3 bucket of a repository, for what restic cannot ask. Raises ResticFailure.

The signature is AWS Signature Version 4, and the bucket is addressed by path. Redirects are never followed.
"""

from __future__ import annotations

import contextlib
import hashlib
import hmac
import importlib
import ssl
import time
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING
from urllib.parse import quote, urlsplit
from xml.etree import ElementTree

import trio

from proto.data_backups_pb2 import BackupAccess
from proto.process import clock
from storage.restic.process import ResticFailure

if TYPE_CHECKING:
    import httpx

REQUEST_S_MAX = 30.0
ANSWER_BYTES_MAX = 8 << 20
_DEFAULT_REGION = "us-east-1"
_AMAZON = "s3.amazonaws.com"  # serves only the default region by path
_EMPTY_HASH = hashlib.sha256(b"").hexdigest()
_KEY_VARIABLES = (
    ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
    ("MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"),
    ("MINIO_ACCESS_KEY", "MINIO_SECRET_KEY"),
)


class BucketRefusal(ResticFailure):
    """Reports an error that the server has answered. `code` is S3's, such as AccessDenied."""

    def __init__(self, code: str) -> None:
        super().__init__(f"the bucket answers {code}")
        self.code = code


@dataclass
class Bucket:
    """Addresses the bucket of one repository. `prefix` is the repository's folder: empty, or ending in a slash."""

    scheme: str
    host: str
    name: str
    prefix: str
    region: str
    key_id: str
    secret: str = field(repr=False)
    token: str = field(repr=False)
    client: httpx.AsyncClient = field(repr=False)

    async def ask(self, method: str, query: Mapping[str, str], key: str = "") -> ElementTree.Element:
        """Returns the document that the server answers, without XML namespaces."""
        status, region, document = await self._send(method, query, key)
        if status >= 300 and region not in ("", self.region) and region.replace("-", "").isalnum():
            self.region = region
            status, _, document = await self._send(method, query, key)
        if status >= 300:
            code = "".join(filter(str.isalnum, document.findtext("Code", "")))[:64]
            raise BucketRefusal(code or f"with status {status}")
        return document

    async def _send(self, method: str, query: Mapping[str, str], key: str) -> tuple[int, str, ElementTree.Element]:
        """Returns the status, the bucket's region if the server names it, and the document."""
        import httpx

        host = f"s3.{self.region}.amazonaws.com" if self.host == _AMAZON else self.host
        path = quote(f"/{self.name}/{key}")
        parameters = "&".join(f"{name}={quote(value, safe='')}" for name, value in sorted(query.items()))
        headers = self._signed_headers(method, host, path, parameters)
        body = bytearray()
        try:
            with trio.fail_after(REQUEST_S_MAX):
                url = f"{self.scheme}://{host}{path}?{parameters}"
                async with self.client.stream(method, url, headers=headers) as response:
                    async for data in response.aiter_bytes():
                        body += data
                        if len(body) > ANSWER_BYTES_MAX:
                            raise ResticFailure("the answer of the bucket is too long")
        except (trio.TooSlowError, httpx.HTTPError, httpx.InvalidURL, OSError, ValueError) as error:
            raise ResticFailure(f"the bucket does not answer ({type(error).__name__})") from None
        document = _parse(bytes(body), is_needed=response.is_success and method == "GET")
        region = response.headers.get("x-amz-bucket-region") or document.findtext("Region", "")
        return response.status_code, region, document

    def _signed_headers(self, method: str, host: str, path: str, parameters: str) -> dict[str, str]:
        moment = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(clock.unix_ms() / 1000))
        headers = {"host": host, "x-amz-content-sha256": _EMPTY_HASH, "x-amz-date": moment}  # in sorted order
        if self.token:
            headers["x-amz-security-token"] = self.token
        names = ";".join(headers)
        lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
        request = "\n".join((method, path, parameters, lines, names, _EMPTY_HASH))
        scope = f"{moment[:8]}/{self.region}/s3/aws4_request"
        text = "\n".join(("AWS4-HMAC-SHA256", moment, scope, hashlib.sha256(request.encode()).hexdigest()))
        digest = f"AWS4{self.secret}".encode()
        for part in (*scope.split("/"), text):
            digest = hmac.digest(digest, part.encode(), "sha256")
        fields = f"Credential={self.key_id}/{scope}, SignedHeaders={names}, Signature={digest.hex()}"
        return {**headers, "authorization": f"AWS4-HMAC-SHA256 {fields}"}


def _parse(body: bytes, is_needed: bool) -> ElementTree.Element:
    try:
        if b"<!DOCTYPE" in body or b"\0" in body:  # S3 sends none, and its entities could expand without bound
            raise ElementTree.ParseError
        document = ElementTree.fromstring(body)  # noqa: S314 it has no entities
    except (ElementTree.ParseError, ValueError, LookupError):
        if is_needed:
            raise ResticFailure("the answer of the bucket cannot be read") from None
        return ElementTree.Element("Empty")
    for element in document.iter():
        element.tag = element.tag.rpartition("}")[2]
    return document


@contextlib.asynccontextmanager
async def open_bucket(access: BackupAccess) -> AsyncIterator[Bucket | None]:
    """Yields the repository's bucket; None if it is not in S3, or the target has no access key of its own."""
    variables = {**access.environment}
    keys = next((names for names in _KEY_VARIABLES if all(map(variables.get, names))), None)
    backend, _, location = access.repository.partition(":")
    if backend != "s3" or keys is None:
        yield None
        return
    await trio.to_thread.run_sync(importlib.import_module, "httpx")  # it takes megabytes that most hosts never need
    import httpx

    options = dict(option.partition("=")[::2] for option in access.options)
    try:
        url = urlsplit(location if location.startswith(("http://", "https://")) else f"https://{location.lstrip('/')}")
        trust = await trio.to_thread.run_sync(lambda: ssl.create_default_context(cadata=access.ca_pem or None))
        proxy = variables.get(f"{url.scheme}_proxy") or variables.get(f"{url.scheme.upper()}_PROXY")
        client = httpx.AsyncClient(verify=trust, proxy=proxy, timeout=REQUEST_S_MAX)
    except (ValueError, OSError, ImportError, httpx.InvalidURL):  # their text may quote the proxy's password
        raise ResticFailure("the address, the CA or the proxy of the bucket cannot be used") from None
    name, *folders = [part for part in url.path.split("/") if part not in ("", ".")] or [""]
    region = options.get("s3.region") or variables.get("AWS_DEFAULT_REGION", "")
    bucket = Bucket(
        url.scheme,
        url.netloc.rpartition("@")[2],
        name,
        "".join(f"{folder}/" for folder in folders),
        region or _DEFAULT_REGION,
        variables[keys[0]],
        variables[keys[1]],
        variables.get("AWS_SESSION_TOKEN", ""),
        client,
    )
    async with client:
        if not region:
            with contextlib.suppress(BucketRefusal):
                named_region = (await bucket.ask("GET", {"location": ""})).text or ""
                bucket.region = named_region if named_region.replace("-", "").isalnum() else bucket.region
        yield bucket
