"""Forwards queries for outside names to the host's name servers, or to those that a task has chosen.

Identical queries share one upstream request. If a server does not respond, the next is tried in parallel, and the
unresponsive one is avoided for a while. If none answers, the client gets a stale cached response if there is one.
"""

from __future__ import annotations

import itertools
import logging
import math
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import trio

from net.dns import messages as message
from net.dns import responses
from net.dns.answers import ForwardedQuery
from net.dns.cache import STALE_TTL_SECONDS, Key, ResponseCache
from net.dns.client import exchange
from net.dns.resolv_conf import HOST_FILE, nameservers, read_resolv_conf
from net.dns.responses import Response
from net.dns.upstream_health import ServerHealth
from net.model import Counters
from proto.process import ticker

log = logging.getLogger(__name__)

QUESTIONS_MAX = 256  # upstream queries in flight at a time
QUESTIONS_PER_ASKER_MAX = 64  # the same limit for each client or isolated tenant
WAITING_MAX = 1024  # clients that wait for an upstream response
WAITING_PER_TENANT_MAX = 256  # applies to isolated tenants
ATTEMPTS_MAX = 3
NEXT_ATTEMPT_SECONDS = 0.5
QUESTION_SECONDS_MAX = 3.5
STALE_AFTER_SECONDS = 1.8  # RFC 8767, 5: answer before the client times out
_RESOLV_CONF_CHECK_SECONDS = 2.0


@dataclass
class _PendingQuery:
    """Tracks one upstream query in flight."""

    done: trio.Event = field(default_factory=trio.Event)
    response: Response | None = None


class Upstream:
    """Forwards queries to `servers`, or by default to those currently in `/etc/resolv.conf`.

    `ask` requires that `run` is running. `cached_answer` is thread-safe. `clock` returns seconds.
    """

    def __init__(
        self,
        counters: Counters,
        servers: Sequence[str] | None = None,
        file: Path = HOST_FILE,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._counters = counters
        self._has_fixed_servers = servers is not None
        self._servers = tuple(servers) if servers is not None else nameservers(read_resolv_conf(file))
        self._file = file
        self._in_use = False  # whether a query was forwarded since the file was last read
        self._clock = clock
        self._cache = ResponseCache()
        self._health = ServerHealth()
        self._pending_queries: dict[Key, _PendingQuery] = {}
        self._in_flight_by_client: Counter[str] = Counter()
        self._waiting: Counter[str] = Counter()  # waiting clients per isolated tenant; "" counts all others
        self._nursery: trio.Nursery | None = None

    @property
    def follows_host(self) -> bool:
        """Returns whether the servers come from the host's resolv.conf."""
        return not self._has_fixed_servers

    def servers(self) -> tuple[str, ...]:
        """Returns the servers for tasks that configure none."""
        return self._servers

    def suspects(self) -> list[str]:
        """Returns those of `servers` that left their last query unanswered."""
        return [*filter(self._health.is_suspect, self.servers())]

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Runs upstream queries and watches the host's resolv.conf until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            try:
                await self._watch_resolv_conf()
            finally:
                self._nursery = None

    def cached_answer(self, request: ForwardedQuery) -> bytes | None:
        """Returns the answer from the cache, or None if a server must be asked."""
        key = self._key(request)
        now = self._clock()
        if (fresh := self._cache.fresh(key, now)) is not None:
            return _fallback_answer(request, fresh[0]) or responses.write_answer(request.query, *fresh)
        if (stale := self._cache.stale(key, now, after_failure=True)) is not None:
            return self._stale_answer(request, stale)
        return self._failure(request) if self._cache.has_failed(key, now) else None

    async def ask(self, request: ForwardedQuery, client: str) -> bytes:
        """Returns the response for the client.

        On failure that is SERVFAIL, or NXDOMAIN for a name below one of the cluster's names.
        """
        if (cached := self.cached_answer(request)) is not None:
            return cached
        key = self._key(request)
        self._in_use = True
        tenant = request.isolated_tenant
        pending = self._pending_queries.get(key) or self._begin(key, tenant or client)
        overloaded = self._waiting.total() >= WAITING_MAX or (
            tenant and self._waiting[tenant] >= WAITING_PER_TENANT_MAX
        )
        if pending is None or overloaded:
            self._counters.dns_refused_count += 1
            stale = self._cache.stale(key, self._clock())
            return self._failure(request) if stale is None else self._stale_answer(request, stale)
        self._waiting[tenant] += 1
        try:
            with trio.move_on_after(STALE_AFTER_SECONDS):
                await pending.done.wait()
            if pending.response is None or not _is_useful(pending.response):
                if (stale := self._cache.stale(key, self._clock())) is not None:
                    return self._stale_answer(request, stale)
                await pending.done.wait()
        finally:
            self._waiting -= Counter([tenant])
        if pending.response is None or not _is_useful(pending.response):
            return self._failure(request)
        return _fallback_answer(request, pending.response) or responses.write_answer(request.query, pending.response)

    def _begin(self, key: Key, client: str) -> _PendingQuery | None:
        """Starts an upstream query. Returns None if a limit is reached or `run` is not running."""
        if len(self._pending_queries) >= QUESTIONS_MAX or self._in_flight_by_client[client] >= QUESTIONS_PER_ASKER_MAX:
            return None
        if self._nursery is None:
            return None
        pending = self._pending_queries[key] = _PendingQuery()
        self._in_flight_by_client[client] += 1
        self._nursery.start_soon(self._resolve, key, pending, client)
        return pending

    async def _resolve(self, key: Key, pending: _PendingQuery, client: str) -> None:
        try:
            response = await self._ask_servers(key)
            if response is not None and _is_useful(response):
                self._cache.keep(key, response, self._clock())
            else:
                self._counters.dns_failure_count += 1
                self._cache.note_failure(key, self._clock())
            pending.response = response
        except Exception:
            log.exception("ask other name servers")
        finally:
            pending.done.set()
            del self._pending_queries[key]
            self._in_flight_by_client[client] -= 1
            if not self._in_flight_by_client[client]:
                del self._in_flight_by_client[client]

    async def _ask_servers(self, key: Key) -> Response | None:
        """Returns the first useful response, or else the first response of any kind."""
        servers = self._health.order(key[3], self._clock())
        best_response: Response | None = None
        first_query_times: dict[str, float] = {}
        responsive_servers: set[str] = set()

        async def attempt(server: str, finished: trio.Event) -> None:
            nonlocal best_response
            first_query_times.setdefault(server, self._clock())
            self._counters.dns_forwarded_count += 1
            try:
                response = await exchange(server, key[0], dnssec_ok=key[1], unchecked=key[2], health=self._health)
            except (OSError, trio.BrokenResourceError) as error:
                log.debug("name server %s: %s", server, error)
                first_query_times[server] = -math.inf
                response = None
            if response is not None:
                responsive_servers.add(server)
                self._health.answered(server)
                if best_response is None or _is_useful(response):
                    best_response = response
                if _is_useful(response):
                    nursery.cancel_scope.cancel()
            finished.set()

        with trio.move_on_after(QUESTION_SECONDS_MAX):
            async with trio.open_nursery() as nursery:
                for server in itertools.islice(itertools.cycle(servers), ATTEMPTS_MAX):
                    if server not in responsive_servers:
                        nursery.start_soon(attempt, server, finished := trio.Event())
                        with trio.move_on_after(NEXT_ATTEMPT_SECONDS):
                            await finished.wait()
        for server, since in first_query_times.items():
            if server not in responsive_servers and self._clock() - since >= NEXT_ATTEMPT_SECONDS:
                self._health.was_silent(server, self._clock())
        return best_response

    async def _watch_resolv_conf(self) -> None:
        while not self._has_fixed_servers:
            await ticker.sleep(_RESOLV_CONF_CHECK_SECONDS if self._in_use else ticker.IDLE_INTERVAL_S)
            self._in_use = False
            text = await trio.to_thread.run_sync(read_resolv_conf, self._file)
            self._servers = nameservers(text)
        await trio.sleep_forever()

    def _key(self, request: ForwardedQuery) -> Key:
        query = request.query
        question = query.question[:-4].lower() + query.question[-4:]  # the last 4 bytes are the type and class
        checking_disabled = bool(query.flags & message.CHECKING_DISABLED)
        return question, query.dnssec_ok, checking_disabled, request.servers or self._servers

    def _stale_answer(self, request: ForwardedQuery, response: Response) -> bytes:
        self._counters.dns_stale_count += 1
        return _fallback_answer(request, response) or responses.write_answer(
            request.query, response, ttl_seconds=STALE_TTL_SECONDS
        )

    def _failure(self, request: ForwardedQuery) -> bytes:
        code = message.NAME_ERROR if request.nxdomain_if_unanswered else message.SERVER_FAILURE
        return message.write_response(request.query, code, authoritative=request.nxdomain_if_unanswered)


def _fallback_answer(request: ForwardedQuery, response: Response) -> bytes:
    """Returns the cluster's own answer for the name, if it has one and the upstream response is NXDOMAIN.

    Otherwise returns b"".
    """
    return request.if_missing if response.code == message.NAME_ERROR else b""


def _is_useful(response: Response) -> bool:
    """Returns whether the response describes the name, rather than a failure of the server."""
    return response.code not in (
        message.SERVER_FAILURE,
        message.REFUSED,
        message.FORMAT_ERROR,
        message.NOT_IMPLEMENTED,
        message.BAD_VERSION,
    )
