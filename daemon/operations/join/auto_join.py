"""Joins a host with `[join] addresses` to a cluster automatically, and announces voters that set `announce`."""

from __future__ import annotations

import logging
import random
import stat
from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

from daemon.node.config.sections import Config
from daemon.node.errors import Kind, Refused
from daemon.node.host.discovery import Discovery
from daemon.node.identity import tokens
from daemon.node.identity.identity import IdentityBroken
from daemon.operations.join.client import fetch_ca_fingerprints
from daemon.operations.join.discovery import Finder
from proto.control_pb2 import JoinClusterRequest
from proto.process import clock, ticker
from proto.process.backoff import Backoff
from proto.process.sockets import Sockets
from spec.encodings import NotText, read_text

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 1.0  # between reads of the token file; also the first backoff delay
SEARCH_PAUSE_S_MAX = 10.0
REFUSED_PAUSE_S_MAX = 30.0  # keeps retries well within the join port's limit on wrong tokens
PROBLEMS_SHOWN_MAX = 3
FAILED_ENDPOINTS_MAX = 64
TOKEN_FILE_BYTES_MAX = 4096
_SEARCHING = "it is looking for one"


class AutoJoin:
    """Retries joining until it succeeds. `problem` says why the host has not joined."""

    def __init__(self, config: Config, discovery: Discovery, sockets: Sockets) -> None:
        self.problem = _SEARCHING
        self._config = config
        self._discovery = discovery
        self._sockets = sockets
        # Endpoints where joining failed, newest last. They are tried last: another voter or address family may work.
        self._failed_endpoints: list[str] = []

    async def run(
        self, wait_outside: Callable[[], Awaitable[str]], join: Callable[[JoinClusterRequest], Awaitable[None]]
    ) -> None:
        """Keeps trying to join until cancelled.

        `wait_outside` waits until the host is in no cluster, and returns what prevents it from joining, if anything.
        `join` raises Refused.
        """
        backoff = Backoff(POLL_INTERVAL_S, SEARCH_PAUSE_S_MAX)
        while True:
            obstacle = await wait_outside()
            token, problem = ("", obstacle) if obstacle else await trio.to_thread.run_sync(self._token)
            if not token:
                self._report(problem)
                backoff.reset()
                await ticker.sleep(POLL_INTERVAL_S)
                continue
            try:
                await self._attempt(token, join)
            except (Refused, IdentityBroken, OSError) as error:
                self._report(str(error))
                is_unreachable = isinstance(error, Refused) and error.kind is Kind.UNAVAILABLE
                backoff.longest = SEARCH_PAUSE_S_MAX if is_unreachable else REFUSED_PAUSE_S_MAX
                backoff.increase()
                with trio.move_on_after(backoff.delay * random.uniform(0.5, 1)):  # noqa: S311
                    await self._wait_for_other_token(token)
                    backoff.reset()

    async def _attempt(self, token: str, join: Callable[[JoinClusterRequest], Awaitable[None]]) -> None:
        finder = Finder(self._config, self._discovery)
        port = self._config.join.port
        endpoint = await finder.find(
            lambda address: fetch_ca_fingerprints(address, port, token, clock.unix_ms(), self._sockets),
            self._failed_endpoints,
        )
        if endpoint is None:
            raise Refused(_summary(finder.problems), Kind.UNAVAILABLE)
        self._failed_endpoints = [*(other for other in self._failed_endpoints if other != endpoint), endpoint][
            -FAILED_ENDPOINTS_MAX:
        ]
        await join(JoinClusterRequest(address=endpoint, token=token))
        self._failed_endpoints = []
        self.problem = _SEARCHING

    async def _wait_for_other_token(self, token: str) -> None:
        while (await trio.to_thread.run_sync(self._token))[0] == token:
            await ticker.sleep(POLL_INTERVAL_S)

    def _token(self) -> tuple[str, str]:
        """Returns the token to try and "", or "" and the reason why there is none."""
        try:
            return read_token(self._config.join.token_file), ""
        except Refused as refused:
            return "", refused.message

    def _report(self, problem: str) -> None:
        if problem != self.problem:
            logger.warning("this host has not joined a cluster: %s", problem)
        self.problem = problem


def read_token(path: Path) -> str:
    """Returns the join token in the file. Raises Refused, whose message never quotes the file."""
    try:
        mode = path.stat().st_mode
        if not stat.S_ISREG(mode):
            raise Refused("it is not a regular file")
        text = read_text(path, TOKEN_FILE_BYTES_MAX).strip()
        if not text:
            raise Refused("it is empty")
        if mode & stat.S_IROTH:
            raise Refused(f"every user can read it; run `chmod 600 {path}`")
        if len(text.split()) > 1:
            raise Refused("it holds more than a token; `fairway host token create -q` prints only the token")
        tokens.parse(text)
    except FileNotFoundError:
        raise Refused(
            f"it waits for a token in {path}; `fairway host token create --role worker -q` prints one"
        ) from None
    except OSError as error:
        raise Refused(f"{path} cannot be read: {error.strerror}") from None
    except (NotText, Refused) as error:
        raise Refused(f"{path} cannot be used: {error}") from None
    return text


def _summary(problems: list[Refused]) -> str:
    """Joins the problems into one message, in a stable order: refusals come before unreachable addresses."""
    sorted_problems = sorted(problems, key=lambda problem: (problem.kind is Kind.UNAVAILABLE, problem.message))
    texts = list(dict.fromkeys(problem.message for problem in sorted_problems))
    omitted_note = [f"and {len(texts) - PROBLEMS_SHOWN_MAX} more"] if len(texts) > PROBLEMS_SHOWN_MAX else []
    return "; ".join([*texts[:PROBLEMS_SHOWN_MAX], *omitted_note])


async def announce(discovery: Discovery, node_id: str, local_address: Callable[[], str], port: int) -> None:
    """Announces a voter's join port on its LAN until cancelled, also after its address has changed."""
    while True:
        address = local_address()
        async with discovery.announced(node_id, address, port):
            while local_address() == address:
                await ticker.sleep(ticker.IDLE_INTERVAL_S)
