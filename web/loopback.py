"""Serves the web UI on the user's own machine. A one-time link signs a browser in with that user's credentials.

Other users of the machine can connect to the port too. They can also read the arguments of the browser's process, and
get the cookie if the browser visits a port of theirs. So the link that is passed to a browser works only for this user,
and a session also needs a key, which the page keeps in the storage of its own origin.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlencode

from proto.rules.metadata import ALL_TENANTS
from web import pages
from web.failure import invalid
from web.request import Request
from web.sessions import Session, Sessions, now_s
from web.site import Site, new_secret
from web.upstream import Connection, Upstream

ADDRESS = "127.0.0.1"
LINK_S_MAX = 3600.0
LINKS_MAX = 100
SESSION_S_MAX = 30 * 86_400.0
_LINK_PATH = "/auth/link"
_LOOPBACK_HOST = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:[0-9]{1,5})?")  # any port: ssh -L may forward another


@dataclass(frozen=True)
class _Link:
    made_s: float
    user_ids: Collection[int]


class LoopbackSite(Site):
    """Signs in browsers on this machine through one-time links."""

    def __init__(
        self,
        port: int,
        context: str,
        upstream: Callable[[], Upstream],
        with_token: Callable[[str], Connection],
        tenant: str = "",
    ) -> None:
        """Creates the site. Its links open the page with `tenant` selected."""
        super().__init__(Sessions(SESSION_S_MAX, SESSION_S_MAX), with_token)
        self.cookie_name = f"fairway-{port}"
        self._port = port
        self._context = context
        self._upstream = upstream
        self._first_view = f"/?{urlencode({'tenant': tenant})}" if tenant not in ("", ALL_TENANTS) else "/"
        self._links: dict[str, _Link] = {}

    def new_link(self, user_ids: Collection[int] = ()) -> str:
        """Returns a one-time link. With `user_ids`, which needs Linux, only processes of those users can use it."""
        if len(self._links) >= LINKS_MAX:
            del self._links[next(iter(self._links))]
        self._links[code := new_secret()] = _Link(now_s(), user_ids)
        return f"http://{ADDRESS}:{self._port}{_LINK_PATH}?code={code}"

    def origin(self, host: str) -> str:
        if not _LOOPBACK_HOST.fullmatch(host):  # anybody can point a name at 127.0.0.1
            raise invalid(f"this page is served only as {ADDRESS} and localhost", status=421)
        return f"http://{host}"

    def description(self) -> dict[str, str]:
        return {"mode": "local", "context": self._context}

    async def sign_in(self, request: Request) -> bool:
        if request.method != "GET" or request.path not in (_LINK_PATH, pages.SIGN_IN):
            return False
        code = request.query.get("code", "")
        next_path = pages.next_path(request.query.get("next", self._first_view))
        link = self._links.get(code)
        if request.path == pages.SIGN_IN:
            await pages.show(request, pages.link_needed())
        elif "prefetch" in request.header("sec-purpose"):  # browsers load what is being pasted into the address bar
            await request.respond(503, {})
        elif link is not None and now_s() - link.made_s < LINK_S_MAX and self._is_for(link, request):
            del self._links[code]
            session = Session(self._upstream(), key=new_secret())
            await self._begin(request, session, f"{next_path}#key={session.key}")
        elif self._sessions.find(request.cookie(self.cookie_name)) is not None:
            await request.respond(303, {"location": next_path})
        else:
            await pages.show(request, pages.link_needed(), "this link was used, or has expired.", 403)
        return True

    def _is_for(self, link: _Link, request: Request) -> bool:
        return not link.user_ids or _user_of(request.scope["client"][1], self._port) in link.user_ids


def _user_of(client_port: int, server_port: int) -> int | None:
    """Returns the id of the user who owns the client's end of an open loopback connection."""
    address = "0100007F" if sys.byteorder == "little" else "7F000001"
    endpoints = (f"{address}:{client_port:04X}", f"{address}:{server_port:04X}")
    established = "01"
    try:
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
    except OSError:
        return None
    return next((int(row[7]) for row in rows if row[1:4] == [*endpoints, established]), None)
