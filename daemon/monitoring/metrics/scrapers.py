"""Authenticates scrapers and decides what they may see. A voter reads its store; a worker caches a voter's answer."""

from __future__ import annotations

import hmac
from collections import OrderedDict
from collections.abc import Callable, Sequence

import grpc
import trio
from cryptography import x509

from daemon.access.revocation_cache import RevocationCache
from daemon.access.rights import rights_of
from daemon.agent.session.leader_search import Leader
from daemon.leader.context import VoterContext, require_voter
from daemon.node.errors import Kind, Refused
from daemon.node.identity.certificates import PeerIdentity, PeerKind, check_issued_by, parse_peer
from daemon.node.identity.identity import Identity
from daemon.node.join_port.limits import AttemptLimiter
from daemon.node.metrics import Visible
from daemon.node.rpc.caller import Caller
from daemon.node.rpc.peers import Peers
from proto.accounts_pb2 import Account
from proto.formats import tickets
from proto.metrics_pb2 import CheckScraperReply, CheckScraperRequest
from proto.process import clock
from proto.process.grpc_trio import call
from proto.rules.roles import Verb
from raft.store import Store

FRESH_S = 60.0  # how long a worker caches a voter's answer; the leader pushes revocations to it at once
STALE_S_MAX = 24 * 3600.0  # how long the cache is used while no voter answers, which is when metrics matter most
VOTER_S_MAX = 1.5  # time limit for one voter's answer
VOTERS_ASKED_MAX = 4
CACHED_MAX = 4096  # credentials
WRONG_PER_MINUTE_MAX = 30  # after this many wrong credentials from one address, a worker stops asking the voters
_UNKNOWN = "the cluster does not know this token"
_Key = tuple[str, str, bytes]


def check_scraper(store: Store, request: CheckScraperRequest, now_unix_ms: int) -> CheckScraperReply:
    """Returns the scopes that a credential may view, or a refusal. Pure."""
    if request.kind not in (PeerKind.ACCOUNT.value, PeerKind.OPERATOR.value):
        return CheckScraperReply(refusal="a host's certificate gives no access to metrics")
    if request.HasField("secret"):
        account = store.get(Account, request.name) or Account()
        is_secret_valid = hmac.compare_digest(tickets.digest(request.secret), account.secret_sha256)
        if not is_secret_valid or account.kind != Account.KIND_TOKEN or request.kind != PeerKind.ACCOUNT.value:
            return CheckScraperReply(refusal=_UNKNOWN)
    try:
        rights = rights_of(store, PeerIdentity(PeerKind(request.kind), request.name), now_unix_ms)
    except Refused as refused:
        return CheckScraperReply(refusal=refused.message)
    scopes = [CheckScraperReply.Scope(tenant=grant.tenant, app=grant.app) for grant in rights.with_verb(Verb.VIEW)]
    return CheckScraperReply(scopes=scopes, expires_unix_ms=rights.expires_unix_ms)


class ScrapersApi:
    def __init__(self, voter: VoterContext | None) -> None:
        self._voter = voter

    async def check_scraper(self, request: CheckScraperRequest, caller: Caller) -> CheckScraperReply:
        return check_scraper(require_voter(self._voter).store, request, clock.unix_ms())


class Scrapers:
    def __init__(
        self,
        identity: Identity,
        revocations: RevocationCache,
        store: Callable[[], Store | None],
        peers: Peers,
        voters: Callable[[], Sequence[Leader]],
    ) -> None:
        """`store` returns None on a host without a vote, which instead asks the hosts from `voters`, in order."""
        self._identity = identity
        self._revocations = revocations
        self._store = store
        self._peers = peers
        self._voters = voters
        self._cache: OrderedDict[_Key, tuple[float, CheckScraperReply]] = OrderedDict()
        self._failed_attempts = AttemptLimiter(WRONG_PER_MINUTE_MAX, 60_000, CACHED_MAX)

    async def admit(self, authorization: str, certificate_der: bytes | None, address: str) -> Visible:
        """Returns a filter for what the caller may see, or raises Refused.

        It runs for each request, because a connection may outlast its credential.
        """
        request = (
            self._by_certificate(certificate_der) if certificate_der and not authorization else _by_token(authorization)
        )
        if (store := self._store()) is not None:
            reply = check_scraper(store, request, clock.unix_ms())
        else:
            reply = await self._check_cached(request, address)
        if reply.refusal:
            raise Refused(reply.refusal, Kind.DENIED)
        self._revocations.check(PeerIdentity(PeerKind(request.kind), request.name))
        if 0 < reply.expires_unix_ms <= clock.unix_ms():
            raise Refused("this credential has expired; ask an admin for a new one", Kind.DENIED)
        if not reply.scopes:
            raise Refused("this account has no role; it needs to be a viewer", Kind.DENIED)
        scopes = {(scope.tenant, scope.app) for scope in reply.scopes}
        if ("", "") in scopes:
            return lambda _: True
        return lambda owner: owner in scopes or (owner.tenant, "") in scopes

    def _by_certificate(self, der: bytes) -> CheckScraperRequest:
        try:
            peer = parse_peer(der, self._identity.cluster_id)
            certificate = x509.load_der_x509_certificate(der)
            issuer = self._identity.issuer_of(certificate)
            if issuer is None:
                raise ValueError("this certificate is from a CA that has been replaced")
            check_issued_by(certificate, issuer, clock.unix_ms())
        except ValueError as error:
            raise Refused(str(error), Kind.DENIED) from error
        return CheckScraperRequest(kind=peer.kind.value, name=peer.name)

    async def _check_cached(self, request: CheckScraperRequest, address: str) -> CheckScraperReply:
        key = (request.kind, request.name, tickets.digest(request.secret))
        now_s = trio.current_time()
        cached_at_s, cached_reply = self._cache.get(key, (now_s, None))
        if cached_reply is not None and now_s - cached_at_s < FRESH_S:
            return cached_reply
        if cached_reply is None and self._failed_attempts.wait_ms(address, now_s * 1000):
            raise Refused(f"too many wrong credentials came from {address}; try again in a minute", Kind.EXHAUSTED)
        reply = await self._ask(request)
        if reply is None and cached_reply is not None and now_s - cached_at_s < STALE_S_MAX:
            return cached_reply
        self._cache.pop(key, None)
        if reply is None:
            raise Refused("this host reaches no voter that could check the credential", Kind.UNAVAILABLE)
        if reply.refusal:
            self._failed_attempts.note(address, now_s * 1000)
        else:
            self._cache[key] = now_s, reply
            if len(self._cache) > CACHED_MAX:
                self._cache.popitem(last=False)
        return reply

    async def _ask(self, request: CheckScraperRequest) -> CheckScraperReply | None:
        for voter in list({voter.node_id: voter for voter in self._voters()}.values())[:VOTERS_ASKED_MAX]:
            stub = self._peers.host(voter.node_id, voter.address, voter.api_port)
            try:
                return await call(stub.CheckScraper(request, timeout=VOTER_S_MAX))  # type: ignore[arg-type]
            except grpc.aio.AioRpcError:
                continue
        return None


def _by_token(authorization: str) -> CheckScraperRequest:
    # The service discovery of Prometheus 2.42 omits the `Bearer` scheme unless its configuration names one.
    scheme, _, token = authorization.rpartition(" ")
    if not token or scheme.strip().lower() not in ("bearer", ""):
        problem = "send a viewer's token as `Authorization: Bearer TOKEN`, or its certificate"
        raise Refused(f"{problem}; `fairway auth token create NAME --role viewer` makes a token", Kind.DENIED)
    if tickets.kind_of(token) != tickets.TOKEN:
        raise Refused("this is not a token of `fairway auth token create`", Kind.DENIED)
    try:
        ticket = tickets.decode(tickets.TOKEN, token)
    except ValueError as error:
        raise Refused(str(error), Kind.DENIED) from error
    return CheckScraperRequest(kind=PeerKind.ACCOUNT.value, name=ticket.account_id, secret=ticket.secret)
