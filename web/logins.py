"""Logs a user of the web page in at an OIDC provider. The key, certificate and refresh token stay in memory.

The login is a device flow (RFC 8628), and the cluster answers it with a client certificate. `take_step` sends one
request of that flow to the cluster.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable

from connection.cluster import Cluster
from connection.credentials.exchange import Answer
from connection.failure import EXIT_UNREACHABLE, CommandFailed
from connection.oidc import device_flow
from connection.oidc.steps import take_step
from connection.transport.targets import session_target
from proto.accounts_api_pb2 import Ticket
from proto.formats import keys
from proto.oidc_pb2 import OidcReply, OidcSession, OidcStep
from web.connections import ClusterConnection, as_failures


class BrowserLogin:
    """Implements web.team.Login, and supplies the session's certificates once the user has logged in."""

    def __init__(self, link: Callable[[], Ticket]) -> None:
        """Starts the login. `link` returns the login link, which names the provider, the voters and the CA.

        Raises Failure if the login cannot be started.
        """
        self._link = link
        self._key = keys.new_private_key()
        with as_failures():
            device, self._poll_step = device_flow.begin("", link(), self._key)
        self.url = device.verification_uri_complete or device.verification_uri
        self.code = device.user_code
        self.interval_s = device.interval_s
        self.addresses: list[str] = []
        self._answer: Answer | None = None  # the cluster's reply with the certificate, once the user has logged in
        self._issued_s = 0.0
        self._session: OidcSession | None = None
        self._lock = threading.Lock()

    def poll(self) -> ClusterConnection | None:
        with as_failures():
            try:
                self._run_step(self._poll_step)
            except CommandFailed as failure:
                if failure.exit_code != EXIT_UNREACHABLE:
                    raise
        return ClusterConnection(Cluster(session_target(self))) if self._answer is not None else None

    def current(self, *, outdated: bool = False) -> tuple[list[str], dict[str, bytes]]:
        """Returns the addresses and credentials. Raises CommandFailed if a required refresh fails.

        The certificate is refreshed once half of its lifetime has passed, or if the caller says that it is `outdated`.
        """
        with self._lock:
            assert self._answer is not None
            used_lifetime = (time.time_ns() / 1e9 - self._issued_s) * 1000 / self._answer.reply.credential.valid_ms
            if outdated or used_lifetime > 0.5:
                try:
                    if self._session is None:
                        raise CommandFailed("", "the login has expired, and its provider gave no refresh token")
                    self._run_step(OidcStep(refresh=self._session))
                except CommandFailed:
                    if outdated or used_lifetime >= 1:
                        raise
            return self._answer.addresses, self._answer.pem(self._key)

    def log_out(self) -> None:
        with self._lock, contextlib.suppress(CommandFailed):
            if self._session is not None:
                take_step("", self._link(), OidcStep(logout=self._session), self._key, patient=False)

    def _run_step(self, step: OidcStep) -> None:
        result = take_step("", self._link(), step, self._key)
        if result.reply.HasField("session"):
            self._session = result.reply.session
        if result.reply.outcome == OidcReply.OUTCOME_SLOW_DOWN:
            self.interval_s += device_flow.SLOW_DOWN_SECONDS
        elif result.reply.outcome != OidcReply.OUTCOME_PENDING:
            self._answer = result.require_done("").answer
            self._issued_s = time.time_ns() / 1e9
            self.addresses = self._answer.addresses
