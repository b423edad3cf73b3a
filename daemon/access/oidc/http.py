"""Sends HTTP requests to identity providers, with limits on time and size."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import urlencode

import trio

from daemon.node import http_client

REQUEST_S_MAX = 5.0
BODY_BYTES_MAX = 512 << 10


@dataclass(frozen=True)
class Request:
    """Describes a GET, or a POST if it has a form. `ca_pem` is trusted instead of the host's CAs."""

    url: str
    ca_pem: str = ""
    form: Mapping[str, str] | None = field(default=None, repr=False)
    authorization: str = field(default="", repr=False)


class Web:
    """Sends requests through the proxy that the daemon's environment names, and follows no redirects."""

    async def send(self, request: Request) -> tuple[int, bytes]:
        """Returns the status and body of the response. Raises OSError."""
        headers = {"accept": "application/json"}
        if request.authorization:
            headers["authorization"] = request.authorization
        if request.form is not None:
            headers["content-type"] = "application/x-www-form-urlencoded"
        outgoing = http_client.Request(
            url=request.url,
            method="GET" if request.form is None else "POST",
            headers=headers,
            body=urlencode(request.form or {}).encode(),
            ca_pem=request.ca_pem,
            use_proxy=True,
            response_bytes_max=BODY_BYTES_MAX,
        )
        try:
            with trio.fail_after(REQUEST_S_MAX):
                response = await http_client.send(outgoing)
        except trio.TooSlowError:
            raise OSError(f"no answer within {REQUEST_S_MAX:.0f} s") from None
        except http_client.BadUrl as error:
            raise OSError(str(error)) from error
        except http_client.NoResponse as error:
            raise OSError(error.reason) from error
        if not response.complete:
            raise OSError(f"the answer broke off, or is larger than {BODY_BYTES_MAX >> 10} KiB")
        return response.status, response.body
