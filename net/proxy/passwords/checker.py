"""Verifies the logins of HTTP basic authentication against a "users file" of password hashes.

Results are cached. Hashing is slow, so the other logins are queued fairly by tenant, file and client.
"""

from __future__ import annotations

import contextlib
import hmac
import secrets
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from weakref import WeakValueDictionary

import trio

from net.proxy.checker_protocol import WAIT_S_MAX
from spec.http.htpasswd import SHA1, sha1_of

REMEMBERED_S = 300.0  # how long a result is cached
WRONG_REMEMBERED_MAX = 1024  # cached wrong logins per users file
PASSWORD_BYTES_MAX = 1024  # SHA-crypt takes quadratic time in the length
CHECKS_AT_ONCE_MAX = 4  # in addition, only one check per users file runs at a time
TENANT_CHECKS_AT_ONCE_MAX = 2
FILE_WAITING_MAX = 128  # distinct logins that wait per file
CLIENT_WAITING_MAX = 32  # distinct logins that wait per client
Compare = Callable[[bytes, str], Awaitable[bool]]  # takes a password and a hash; raises OSError


@dataclass
class _Check:
    done: trio.Event = field(default_factory=trio.Event)
    status: HTTPStatus = HTTPStatus.SERVICE_UNAVAILABLE


class UsersFile:
    """Caches logins by keyed digest for one version of a users file, so a change clears the cache."""

    def __init__(self, tenant: str, hashes: Mapping[str, str]) -> None:
        self.tenant = tenant
        self.hashes = {user.encode(): hashed for user, hashed in hashes.items()}
        # The hash to check for an unknown user, so that it takes as long as for a known one.
        self.decoy = next((hashed for hashed in hashes.values() if not hashed.startswith(SHA1)), SHA1)
        self.correct: dict[bytes, tuple[bytes, float]] = {}  # user -> (digest of the correct login, expiry time)
        self.wrong: dict[bytes, float] = {}  # digest of a wrong login -> expiry time; oldest first
        self.checks: dict[bytes, _Check] = {}  # by login
        self.waiting: Counter[str] = Counter()  # by client


class Checker:
    def __init__(self, compare: Compare) -> None:
        self._compare = compare
        self._key = secrets.token_bytes(32)
        self._queues: WeakValueDictionary[object, trio.Semaphore] = WeakValueDictionary()

    async def decide(self, file: UsersFile, client: str, user: bytes, password: bytes) -> HTTPStatus:
        if len(password) > PASSWORD_BYTES_MAX:
            return HTTPStatus.UNAUTHORIZED
        login = hmac.digest(self._key, user + b":" + password, "sha256")
        now_s = trio.current_time()
        cached_login, expires_s = file.correct.get(user, (b"", 0.0))
        if hmac.compare_digest(cached_login, login) and now_s < expires_s:
            return HTTPStatus.OK
        if hmac.compare_digest(file.hashes.get(user, ""), sha1_of(password)):
            return HTTPStatus.OK
        if login in file.wrong and now_s < file.wrong[login]:
            return HTTPStatus.UNAUTHORIZED
        if (check := file.checks.get(login)) is not None:
            await check.done.wait()
            return check.status
        if len(file.checks) >= FILE_WAITING_MAX or file.waiting[client] >= CLIENT_WAITING_MAX:
            return HTTPStatus.TOO_MANY_REQUESTS
        check = file.checks[login] = _Check()
        file.waiting[client] += 1
        try:
            check.status = await self._check(file, client, user, password)
        finally:
            del file.checks[login]
            file.waiting -= Counter([client])
            check.done.set()
        if check.status == HTTPStatus.OK:
            file.correct[user] = login, trio.current_time() + REMEMBERED_S
        elif check.status == HTTPStatus.UNAUTHORIZED:
            file.wrong[login] = trio.current_time() + REMEMBERED_S
            if len(file.wrong) > WRONG_REMEMBERED_MAX:
                del file.wrong[next(iter(file.wrong))]
        return check.status

    async def _check(self, file: UsersFile, client: str, user: bytes, password: bytes) -> HTTPStatus:
        password_hash = file.hashes.get(user, SHA1)
        is_decoy = password_hash.startswith(SHA1)
        with trio.move_on_after(WAIT_S_MAX) as scope:
            async with (
                self._queue_slot((file, client), 1),
                self._queue_slot(file, 1),
                self._queue_slot(file.tenant, TENANT_CHECKS_AT_ONCE_MAX),
                self._queue_slot(None, CHECKS_AT_ONCE_MAX),
            ):
                scope.deadline = float("inf")
                try:
                    matches = await self._compare(password, file.decoy if is_decoy else password_hash)
                except OSError:
                    return HTTPStatus.SERVICE_UNAVAILABLE
                return HTTPStatus.OK if matches and not is_decoy else HTTPStatus.UNAUTHORIZED
        return HTTPStatus.TOO_MANY_REQUESTS

    @contextlib.asynccontextmanager
    async def _queue_slot(self, queue_key: object, capacity: int) -> AsyncIterator[None]:
        """Waits in a FIFO queue.

        Each queue lets only a few logins into the next one, so a long queue does not delay the others.
        """
        async with self._queues.setdefault(queue_key, trio.Semaphore(capacity)):
            yield
