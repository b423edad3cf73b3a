"""Authenticates requests to the web UI: handles cookies, bearer tokens and signing out.

`Site` is the base class both for the UI on the user's own machine and for the one behind the cluster's ingress proxy.
An `Upstream` is a session's connection to the cluster.
"""

from __future__ import annotations

import abc
import contextlib
import hmac
import secrets
from collections import Counter
from collections.abc import AsyncIterator, Callable

import trio

from proto.accounts_api_pb2 import GetCallerReply
from proto.process.fair_slots import FairSlots
from web.failure import exhausted, not_found, unauthenticated
from web.methods import method_at
from web.request import Request
from web.sessions import Session, Sessions
from web.upstream import Call, Connection, Upstream, in_thread

BEARER_S_MAX = float("inf")  # the longest life of a bearer token's cached connection
BEARER_IDLE_S_MAX = 300.0  # how long that connection may stay unused
SIGN_INS_AT_ONCE_MAX = 16  # each takes a connection to a voter
WAITING_MAX = 512  # queued or running sign-ins, in total
CLIENT_WAITING_MAX = 64  # queued or running sign-ins of one client
SIGN_IN_S_MAX = 60.0
_KEY_PROTOCOL = "key."


def new_secret() -> str:
    return secrets.token_urlsafe(32)


class Site(abc.ABC):
    """Authenticates requests. Subclasses define how a browser signs in."""

    cookie_name: str
    cookie_flags = "Path=/; HttpOnly; SameSite=Strict"

    def __init__(self, sessions: Sessions, with_token: Callable[[str], Connection]) -> None:
        """Creates the site. `with_token` must raise Failure for text that is not a token."""
        self._sessions = sessions
        self._with_token = with_token
        self._bearer_sessions = Sessions(BEARER_S_MAX, BEARER_IDLE_S_MAX)
        self._sign_in_slots = FairSlots(SIGN_INS_AT_ONCE_MAX)
        self._sign_in_counts: Counter[str] = Counter()  # queued or running sign-ins, by client
        self._first_calls: dict[str, trio.Event] = {}  # by token; set when its first call has ended

    @abc.abstractmethod
    def origin(self, host: str) -> str:
        """Returns the page's own origin for a Host header. Raises Failure if the site has no such name."""

    @abc.abstractmethod
    def description(self) -> dict[str, str]:
        """Returns the body of /auth/session."""

    @abc.abstractmethod
    async def sign_in(self, request: Request) -> bool:
        """Handles a sign-in request. Returns False for any other request. Raises Failure."""

    async def serve(self, request: Request) -> None:
        """Serves a request below /auth/. Raises Failure."""
        if (request.method, request.path) == ("GET", "/auth/session"):
            await self.session_of(request)
            await request.respond_json(self.description())
        elif (request.method, request.path) == ("POST", "/auth/signout"):
            session = self._sessions.find(secret := request.cookie(self.cookie_name))
            self._sessions.end(secret)
            if session is not None:
                await in_thread(session.log_out)
            await request.respond(204, self.cookie(""))
        elif not await self.sign_in(request):
            raise not_found("there is no such page")

    async def session_of(self, request: Request) -> Session:
        """Returns the session for the request's bearer token or cookie. Raises Failure."""
        scheme, _, token = request.header("authorization").partition(" ")
        if scheme.lower() == "bearer":
            return await self._bearer(request, token.strip())
        session = self._sessions.find(request.cookie(self.cookie_name))
        key_protocols = (protocol for protocol in request.subprotocols if protocol.startswith(_KEY_PROTOCOL))
        key = next(key_protocols, "").removeprefix(_KEY_PROTOCOL) or request.header("fairway-key")
        if session is None or (session.key and not hmac.compare_digest(key.encode(), session.key.encode())):
            raise unauthenticated("sign in, or send a token as 'Authorization: Bearer TOKEN'")
        return session

    def expire(self) -> None:
        self._sessions.expire()
        self._bearer_sessions.expire()

    def close(self) -> None:
        self._sessions.close()
        self._bearer_sessions.close()

    def cookie(self, value: str, name: str = "") -> dict[str, str]:
        """Returns the header that sets a cookie until the browser closes. An empty value deletes the cookie."""
        return {"set-cookie": f"{name or self.cookie_name}={value or '; Max-Age=0'}; {self.cookie_flags}"}

    def client_of(self, request: Request) -> str:
        return str(request.scope["client"][0])

    async def _begin(self, request: Request, session: Session, location: str) -> None:
        """Replaces the browser's session."""
        self._sessions.end(request.cookie(self.cookie_name))
        self._sessions.add(secret := new_secret(), session)
        await request.respond(303, {"location": location, **self.cookie(secret)})

    async def _bearer(self, request: Request, token: str) -> Session:
        while (first_call := self._first_calls.get(token)) is not None:  # a script's parallel calls share one sign-in
            await first_call.wait()
        if (session := self._bearer_sessions.find(token)) is None:
            self._first_calls[token] = trio.Event()
            try:
                session = await self._verified(request, self._with_token(token))
                self._bearer_sessions.add(token, session)
            finally:
                self._first_calls.pop(token).set()
        return session

    @contextlib.asynccontextmanager
    async def _sign_in_slot(self, request: Request) -> AsyncIterator[None]:
        """Waits for a sign-in slot, which limits the cluster calls of anonymous clients. Raises Failure."""
        client = self.client_of(request)
        if self._sign_in_counts.total() >= WAITING_MAX or self._sign_in_counts[client] >= CLIENT_WAITING_MAX:
            raise exhausted("too many sign-ins at once; try again")
        self._sign_in_counts[client] += 1
        try:
            async with self._sign_in_slots.taken(client):
                yield
        finally:
            self._sign_in_counts -= Counter([client])

    async def _verified(self, request: Request, connection: Connection) -> Session:
        """Returns a session for the account that the cluster reports for the connection. Raises Failure."""
        session = Session(Upstream(connection))

        async def record_owner(reply: bytes) -> None:
            session.owner = GetCallerReply.FromString(reply).actor

        try:
            async with self._sign_in_slot(request):
                call = Call(method_at("/fairway.v1.Control/GetCaller"), timeout_s=SIGN_IN_S_MAX)
                await session.upstream.call(call, b"", record_owner)
        except BaseException:
            session.upstream.close()
            raise
        return session
