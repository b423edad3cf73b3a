"""One HTTP request to a receiver."""

from __future__ import annotations

import contextlib
import email.utils
import hashlib
import hmac
import importlib
import json
import logging
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import trio

from daemon.webhooks.reaching import CONNECT_S_MAX, AddressRefused, Answer, Guard, addresses_of, trust, unreachable
from proto.process import clock
from spec.webhook_bodies import JSON
from spec.webhooks import address_problem, port_of

if TYPE_CHECKING:
    import httpx

for _name in ("httpx", "httpcore"):  # they log URLs
    logging.getLogger(_name).setLevel(logging.WARNING)

TRY_S_MAX = 10.0
ANSWER_S_MAX = 1.0  # for the body of an answer, whose status is known
ANSWER_BYTES_MAX = 4096
RETRY_AFTER_S_MAX = 3600.0


@dataclass(frozen=True)
class Options:
    """`headers`: by their names in lower case."""

    headers: Mapping[str, str] = field(default_factory=dict)
    ca_pem: str = ""
    method: str = "POST"
    answer_bytes_max: int = ANSWER_BYTES_MAX
    answer_s_max: float = ANSWER_S_MAX
    ca_option: str = "--ca"  # where `ca_pem` is set, for messages


async def post(
    url: str, body: bytes, secret: bytes, refused: Guard = address_problem, options: Options | None = None
) -> Answer:
    """One try."""
    await trio.to_thread.run_sync(importlib.import_module, "httpx")  # megabytes that most hosts never need
    import httpx

    options = options or Options()
    try:
        target = httpx.URL(url)
        target.host.encode("idna")
    except (httpx.InvalidURL, UnicodeError):  # whose words could have the URL in them
        return Answer("the URL cannot be used; create the webhook again")
    headers = {"host": target.netloc.decode(), "user-agent": "fairway", "accept-encoding": "identity"}
    headers |= {"content-type": JSON} if body else {}
    if secret:
        headers["x-fairway-signature"] = f"sha256={hmac.new(secret, body, hashlib.sha256).hexdigest()}"
    headers = {name.title(): value for name, value in {**headers, **options.headers}.items()}
    try:
        with trio.fail_after(TRY_S_MAX) as deadline:
            addresses = await addresses_of(target.raw_host.decode(), port_of(url), refused)
            verify = await trio.to_thread.run_sync(trust, options.ca_pem)
            async with httpx.AsyncClient(verify=verify, trust_env=False, follow_redirects=False) as client:
                for address in addresses:
                    is_last = address == addresses[-1]
                    request = client.build_request(
                        options.method,
                        target.copy_with(host=address),
                        content=body,
                        headers=headers,
                        timeout=httpx.Timeout(None, connect=None if is_last else CONNECT_S_MAX),
                        extensions={"sni_hostname": target.host},
                    )
                    with contextlib.suppress(*(() if is_last else (httpx.ConnectError, httpx.ConnectTimeout))):
                        response = await client.send(request, stream=True)
                        break
                deadline.deadline += 2 * options.answer_s_max
                said = await _beginning(response, options)
    except AddressRefused as error:
        return Answer(str(error))
    except (trio.TooSlowError, httpx.TimeoutException):
        return Answer(f"{target.host} does not answer within {TRY_S_MAX:.0f} s", again=True)
    except (OSError, httpx.HTTPError) as error:
        return unreachable(target.host, error, options.ca_option)
    return _answer(target.host, response, said)


async def _beginning(response: httpx.Response, options: Options) -> str:
    import httpx

    said = b""
    with trio.move_on_after(options.answer_s_max) as reading, contextlib.suppress(OSError, httpx.HTTPError):
        async for piece in response.aiter_raw():
            if len(said := said + piece) >= options.answer_bytes_max:
                reading.cancel()  # unlike `break`, this ends all of httpx's nested generators
    await response.aclose()
    return said[: options.answer_bytes_max].decode(errors="replace")


def _answer(host: str, response: httpx.Response, said: str) -> Answer:
    code, problem = response.status_code, ""
    if response.is_redirect:
        problem = f"{host} redirects (status {code}), which is not followed; use the URL that it names"
    elif not response.is_success:
        problem = f"{host} answers with status {code}"
    again = code in (408, 429) or code >= 500
    wait_s = retry_after_s(response.headers.get("retry-after", ""), said, clock.unix_ms()) if again else 0.0
    return Answer(problem, again, wait_s, status=f"status {code}", said=said)


def retry_after_s(header: str, body: str, now_unix_ms: int) -> float:
    """From Retry-After in seconds or as a date, or from the JSON of Discord or Telegram; 0 where none says it."""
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
