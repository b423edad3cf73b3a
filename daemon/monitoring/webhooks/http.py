"""Sends one signed HTTP request to the receiver of a webhook."""

from __future__ import annotations

import contextlib
import email.utils
import hashlib
import hmac
import json
from collections.abc import Mapping
from dataclasses import dataclass, field

from daemon.monitoring.webhooks.delivery_result import DeliveryResult
from daemon.node import http_client
from daemon.node.outgoing import AddressRefused, Guard
from proto.process import clock
from spec.webhook_bodies import JSON
from spec.webhooks import address_problem

ANSWER_S_MAX = 1.0  # time to read a response's body, once its status is known
ANSWER_BYTES_MAX = 4096
RETRY_AFTER_S_MAX = 3600.0


@dataclass(frozen=True)
class Options:
    """Holds the optional settings of a request. Names in `headers` are lower case."""

    headers: Mapping[str, str] = field(default_factory=dict)
    ca_pem: str = ""
    method: str = "POST"
    use_proxy: bool = False


async def post(
    url: str, body: bytes, secret: bytes, guard: Guard = address_problem, options: Options | None = None
) -> DeliveryResult:
    """Sends the request once, with an HMAC signature if there is a secret, and returns the result.

    `guard` is called with each address before connecting, and returns a reason to refuse it, or "".
    """
    options = options or Options()
    headers = {"content-type": JSON} if body else {}
    if secret:
        headers["x-fairway-signature"] = f"sha256={hmac.new(secret, body, hashlib.sha256).hexdigest()}"
    request = http_client.Request(
        url=url,
        method=options.method,
        headers={**headers, **options.headers},
        body=body,
        ca_pem=options.ca_pem,
        guard=guard,
        use_proxy=options.use_proxy,
        response_bytes_max=ANSWER_BYTES_MAX,
        response_s_max=ANSWER_S_MAX,
    )
    try:
        response = await http_client.send(request)
    except http_client.BadUrl as error:
        return DeliveryResult(f"{error}; create the webhook again")
    except (AddressRefused, http_client.NoResponse) as error:
        return DeliveryResult(str(error), may_retry=isinstance(error, http_client.NoResponse))
    is_retryable = response.status in (408, 429) or response.status >= 500
    text = response.body.decode(errors="replace")
    wait_s = retry_after_s(response.retry_after, text, clock.unix_ms()) if is_retryable else 0.0
    return DeliveryResult(
        response.problem, is_retryable, wait_s, status=f"status {response.status}", response_text=text
    )


def retry_after_s(header: str, body: str, now_unix_ms: int) -> float:
    """Returns the delay from Retry-After (seconds or a date) or from Discord's or Telegram's JSON; 0 if none."""
    seconds = 0.0
    with contextlib.suppress(ValueError, TypeError, LookupError, AttributeError, OverflowError, RecursionError):
        if not header:
            fields = json.loads(body)
            seconds = float(fields.get("parameters", fields)["retry_after"])
        elif header[0].isdigit():
            seconds = float(header)
        else:
            seconds = email.utils.parsedate_to_datetime(header).timestamp() - now_unix_ms / 1000
    return min(seconds, RETRY_AFTER_S_MAX) if seconds > 0 else 0.0
