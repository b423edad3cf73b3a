"""What the page on loopback and the page behind a route share: cookies, bearer tokens and signing out."""

from __future__ import annotations

import abc
import hmac
import secrets
from collections.abc import Callable

import trio

from proto.accounts_api_pb2 import GetCallerReply
from web.failure import exhausted, not_found, unauthenticated
from web.methods import method_at
from web.request import Request
from web.sessions import Session, Sessions
from web.upstream import Call, Connection, Upstream

BEARER_S_MAX, BEARER_IDLE_S_MAX = float("inf"), 300.0  # of the connection that is kept for a token
SIGN_INS_AT_ONCE_MAX = 64
SIGN_IN_S_MAX = 60.0
_KEY_PROTOCOL = "key."


def new_secret() -> str:
    return secrets.token_urlsafe(32)


class Site(abc.ABC):
    cookie_name: str
    cookie_flags = "Path=/; HttpOnly; SameSite=Strict"

    def __init__(self, sessions: Sessions, with_token: Callable[[str], Connection]) -> None:
        """`with_token` raises Failure for a text that is no token."""
        self._sessions, self._with_token = sessions, with_token
        self._bearers = Sessions(BEARER_S_MAX, BEARER_IDLE_S_MAX)
        self._signing_in = trio.CapacityLimiter(SIGN_INS_AT_ONCE_MAX)
        self._first_calls: dict[str, trio.Event] = {}  # by token

    @abc.abstractmethod
    def origin(self, host: str) -> str:
        """The page's own origin, given the header Host. Raises Failure if the site has no such name."""

    @abc.abstractmethod
    def description(self) -> dict[str, str]:
        """For /auth/session."""

    @abc.abstractmethod
    async def sign_in(self, request: Request) -> bool:
        """Whether the request was one of its own. Raises Failure."""

    async def serve(self, request: Request) -> None:
        """A request below /auth/. Raises Failure."""
        if (request.method, request.path) == ("GET", "/auth/session"):
            await self.session_of(request)
            await request.respond_json(self.description())
        elif (request.method, request.path) == ("POST", "/auth/signout"):
            self._sessions.end(request.cookie(self.cookie_name))
            await request.respond(204, self.cookie("", 0))
        elif not await self.sign_in(request):
            raise not_found("there is no such page")

    async def session_of(self, request: Request) -> Session:
        """Raises Failure."""
        scheme, _, token = request.header("authorization").partition(" ")
        if scheme.lower() == "bearer":
            return await self._bearer(token.strip())
        session = self._sessions.find(request.cookie(self.cookie_name))
        offered = (each for each in request.scope.get("subprotocols", ()) if each.startswith(_KEY_PROTOCOL))
        key = next(offered, "").removeprefix(_KEY_PROTOCOL) or request.header("fairway-key")
        if session is None or (session.key and not hmac.compare_digest(key.encode(), session.key.encode())):
            raise unauthenticated("sign in, or send a token as 'Authorization: Bearer TOKEN'")
        return session

    def expire(self) -> None:
        self._sessions.expire()
        self._bearers.expire()

    def close(self) -> None:
        self._sessions.close()
        self._bearers.close()

    def cookie(self, value: str, age_s: float, name: str = "") -> dict[str, str]:
        return {"set-cookie": f"{name or self.cookie_name}={value}; Max-Age={age_s:.0f}; {self.cookie_flags}"}

    async def _begin(self, request: Request, session: Session, location: str) -> None:
        """Replaces the browser's session."""
        self._sessions.end(request.cookie(self.cookie_name))
        self._sessions.add(secret := new_secret(), session)
        await request.respond(303, {"location": location, **self.cookie(secret, self._sessions.age_s_max)})

    async def _bearer(self, token: str) -> Session:
        while (first := self._first_calls.get(token)) is not None:  # a script's parallel calls share one exchange
            await first.wait()
        if (session := self._bearers.find(token)) is None:
            self._first_calls[token] = trio.Event()
            try:
                session = await self._verified(self._with_token(token))
                self._bearers.add(token, session)
            finally:
                self._first_calls.pop(token).set()
        return session

    async def _verified(self, connection: Connection) -> Session:
        """The cluster says who this is. Raises Failure."""
        if not self._signing_in.available_tokens:
            raise exhausted("too many sign-ins at once; try again")
        session = Session(Upstream(connection))

        async def note(reply: bytes) -> None:
            session.owner = GetCallerReply.FromString(reply).actor

        try:
            async with self._signing_in:
                call = Call(method_at("/fairway.v1.Control/GetCaller"), timeout_s=SIGN_IN_S_MAX)
                await session.upstream.call(call, b"", note)
        except BaseException:
            session.upstream.close()
            raise
        return session
