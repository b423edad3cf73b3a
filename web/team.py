"""Serves the web UI to a team, behind a route of the cluster's ingress proxy.

People sign in with a token or by OIDC. The process has no rights of its own.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Protocol
from urllib.parse import parse_qsl, urlencode

from web import pages
from web.failure import Failure, invalid, unauthenticated
from web.request import Request
from web.sessions import Sessions, now_s
from web.site import Site, new_secret
from web.upstream import Connection, in_thread

SESSION_S_MAX = 12 * 3600.0
IDLE_S_MAX = 2 * 3600.0
FORM_BYTES_MAX = 32 << 10
LOGINS_MAX = 1000  # logins that await confirmation
LOGIN_S_MAX = 900.0
_WAIT_PATH = "/auth/wait"
_LOGIN_COOKIE = "__Host-fairway-login"


class Login(Protocol):
    """Represents a device authorization (RFC 8628), as in `fairway auth login`. The methods block."""

    url: str
    code: str
    interval_s: int

    def poll(self) -> Connection | None:
        """Returns a connection once the login is confirmed, and None before. Raises Failure."""

    def log_out(self) -> None: ...


class Credentials(Protocol):
    @property
    def cluster_name(self) -> str: ...

    @property
    def providers(self) -> Sequence[str]: ...

    def with_token(self, text: str) -> Connection:
        """Returns a connection that authenticates with the token. Raises Failure."""

    def begin_login(self, provider: str) -> Login:
        """Starts a login at the provider. Blocks. Raises Failure."""


@dataclass
class _PendingLogin:
    login: Login
    provider: str
    client: str
    began_s: float = field(default_factory=now_s)
    polled_s: float = field(default_factory=now_s)
    is_polling: bool = False


class TeamSite(Site):
    cookie_name = "__Host-fairway"  # with this prefix no other subdomain can set it
    cookie_flags = f"{Site.cookie_flags}; Secure"

    def __init__(self, host: str, credentials: Credentials) -> None:
        super().__init__(Sessions(SESSION_S_MAX, IDLE_S_MAX), credentials.with_token)
        self._host = host
        self._credentials = credentials
        self._pending_logins: dict[str, _PendingLogin] = {}

    def origin(self, host: str) -> str:
        if host.partition(":")[0] != self._host:  # a balancer in front may have another port
            raise invalid("this page has another host name", status=421)
        return f"https://{host}"

    def client_of(self, request: Request) -> str:
        return request.header("x-real-ip")  # set by the proxy

    def description(self) -> dict[str, str]:
        return {"mode": "team", "context": self._credentials.cluster_name}

    async def sign_in(self, request: Request) -> bool:
        next_path = pages.next_path(request.query.get("next", ""))
        try:
            if (request.method, request.path) == ("GET", pages.SIGN_IN):
                await pages.show(request, pages.choices(self._credentials.providers, next_path))
            elif (request.method, request.path) == ("POST", pages.SIGN_IN):
                form = dict(parse_qsl((await request.body(FORM_BYTES_MAX)).decode("latin-1")))
                next_path = pages.next_path(form.get("next", ""))
                await self._submit(request, form, next_path)
            elif (request.method, request.path) == ("GET", _WAIT_PATH):
                await self._wait(request, next_path)
            else:
                return False
        except Failure as failure:
            choices = pages.choices(self._credentials.providers, next_path)
            await pages.show(request, choices, str(failure), 403 if failure.status == 401 else failure.status)
        return True

    async def _submit(self, request: Request, form: dict[str, str], next_path: str) -> None:
        if "provider" not in form:
            await self._begin(
                request, await self._verified(request, self._with_token(form.get("token", ""))), next_path
            )
            return
        provider = form["provider"]
        secret = request.cookie(_LOGIN_COOKIE)
        self._evict_logins()
        # Reuse a login that another tab has started with this provider.
        if secret not in self._pending_logins or self._pending_logins[secret].provider != provider:
            async with self._sign_in_slot(request):
                login = await in_thread(self._credentials.begin_login, provider)
            self._pending_logins[secret := new_secret()] = _PendingLogin(login, provider, self.client_of(request))
        location = f"{_WAIT_PATH}?{urlencode({'next': next_path})}"
        await request.respond(303, {"location": location, **self.cookie(secret, _LOGIN_COOKIE)})

    async def _wait(self, request: Request, next_path: str) -> None:
        """Serves the waiting page, which reloads itself. The provider is polled only during these requests."""
        secret = request.cookie(_LOGIN_COOKIE)
        pending = self._pending_logins.get(secret)
        if pending is None and self._sessions.find(request.cookie(self.cookie_name)) is not None:
            await request.respond(303, {"location": next_path})  # another tab has finished
            return
        if pending is None or now_s() - pending.began_s > LOGIN_S_MAX:
            raise unauthenticated("the login was not confirmed in time; begin again")
        login = pending.login
        if now_s() - pending.polled_s >= login.interval_s and not pending.is_polling:
            pending.is_polling = True
            still_pending = False
            try:
                async with self._sign_in_slot(request):
                    connection = await in_thread(login.poll)
                if connection is not None:
                    session = await self._verified(request, connection)
                    session.log_out = login.log_out
                    await self._begin(request, session, next_path)
                    return
                still_pending = True
            finally:
                pending.is_polling = False
                pending.polled_s = now_s()
                if not still_pending:
                    self._pending_logins.pop(secret, None)
        wait_s = max(1, math.ceil(pending.polled_s + login.interval_s - now_s()))
        await pages.show(request, pages.confirmation(login.url, login.code), headers={"refresh": str(wait_s)})

    def _evict_logins(self) -> None:
        """Drops expired logins. At the limit, also drops one from the address that has the most pending."""
        self._pending_logins = {
            key: pending for key, pending in self._pending_logins.items() if now_s() - pending.began_s < LOGIN_S_MAX
        }
        if len(self._pending_logins) >= LOGINS_MAX:
            counts = Counter(pending.client for pending in self._pending_logins.values())
            del self._pending_logins[
                max(self._pending_logins, key=lambda key: counts[self._pending_logins[key].client])
            ]
