"""Logs in a user with the device authorization grant (RFC 8628).

The client talks to the cluster, which talks to the provider. `link` holds the cluster's addresses and names the
provider.
"""

from __future__ import annotations

import base64
import hashlib
import secrets
import time
from collections.abc import Callable

from connection.failure import EXIT_TIMED_OUT, EXIT_UNREACHABLE, CommandFailed
from connection.oidc.steps import Result, take_step
from proto.accounts_api_pb2 import Ticket
from proto.formats import keys
from proto.oidc_pb2 import OidcReply, OidcStep
from proto.process.backoff import delay_after

SLOW_DOWN_SECONDS = 5  # section 3.5
INTERVAL_SECONDS_MAX = 60  # limits the backoff while the provider or the cluster does not answer


def begin(operation: str, link: Ticket, key: keys.PrivateKey) -> tuple[OidcReply.Device, OidcStep]:
    """Starts a login. Returns the code and URL to show to the user, and the step that polls for confirmation."""
    verifier = secrets.token_urlsafe(32)
    challenge = base64.urlsafe_b64encode(hashlib.sha256(verifier.encode()).digest()).decode().rstrip("=")
    device = take_step(operation, link, OidcStep(code_challenge=challenge), key).require_done(operation).reply.device
    return device, OidcStep(poll=OidcStep.Poll(device_code=device.device_code, code_verifier=verifier))


def log_in(operation: str, link: Ticket, key: keys.PrivateKey, show: Callable[[OidcReply.Device], None]) -> Result:
    """Passes the code and URL to `show`, and waits until the user has confirmed the login."""
    device, poll_step = begin(operation, link, key)
    show(device)
    deadline_s = time.monotonic() + device.expires_in_s
    interval_s = device.interval_s
    pause_s = device.interval_s
    expired_error = last_error = CommandFailed(
        operation, "the code expired before the login was confirmed", EXIT_TIMED_OUT
    )
    while time.monotonic() < deadline_s:
        time.sleep(pause_s)
        try:
            result = take_step(operation, link, poll_step, key)
            if result.reply.outcome not in (OidcReply.OUTCOME_PENDING, OidcReply.OUTCOME_SLOW_DOWN):
                return result.require_done(operation)
        except CommandFailed as failure:
            if failure.exit_code != EXIT_UNREACHABLE:
                raise
            pause_s = max(interval_s, delay_after(2, pause_s, INTERVAL_SECONDS_MAX))
            last_error = failure
            continue
        interval_s += SLOW_DOWN_SECONDS if result.reply.outcome == OidcReply.OUTCOME_SLOW_DOWN else 0
        pause_s = interval_s
        last_error = expired_error
    raise last_error
