"""Handles the steps of OIDC logins on the leader. It is stateless, so a login survives a change of leader.

The client has a login link, which names the provider and holds a public key. Each step and its reply travel in an
envelope, a message that is encrypted with the help of that key. To seal is to encrypt.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from daemon.access.audit.recorder import ANONYMOUS, Recorder
from daemon.access.exchange import credential, requested_key
from daemon.access.oidc.claims import PLATFORMS, Claims, job_of
from daemon.access.oidc.http import Web
from daemon.access.oidc.issuer import Issuer, OAuthError
from daemon.access.oidc.logins import plan_login, wanted_claims
from daemon.access.revocation_cache import RevocationCache
from daemon.access.rights import actor_of, revoked_refusal
from daemon.leader.context import VoterContext
from daemon.node.errors import Kind, Refused
from daemon.node.identity.certificates import PeerIdentity, PeerKind
from daemon.node.identity.field_sealing import unseal_field
from daemon.node.identity.sealing import SealBroken, seal, unseal
from daemon.state.draft import Draft
from proto.accounts_api_pb2 import ExchangeReply, ExchangeRequest
from proto.accounts_pb2 import Account
from proto.formats.envelopes import Envelopes
from proto.oidc_pb2 import OidcProvider, OidcReply, OidcSession, OidcStep
from proto.process import clock

_PENDING_OUTCOMES = {"authorization_pending": OidcReply.OUTCOME_PENDING, "slow_down": OidcReply.OUTCOME_SLOW_DOWN}
_FINAL_ERRORS = {
    "access_denied": "the login was denied at the provider",
    "expired_token": "the code expired before the login was confirmed",
}
_ACTIONS = {"poll": "login", "refresh": "refresh-login", "logout": "logout", "pipeline_token": "login"}


@dataclass
class _Attempt:
    issuer: Issuer
    session_key: bytes = field(repr=False)
    reply: OidcReply = field(default_factory=lambda: OidcReply(outcome=OidcReply.OUTCOME_DONE), repr=False)
    actor: str = ANONYMOUS
    target: str = ""  # for the audit log

    def seal_session(self, account_id: str, tokens: Mapping[str, Any]) -> None:
        """Seals the provider's refresh token, if any, into the reply, as a session for the client to store."""
        if isinstance(token := tokens.get("refresh_token"), str) and token:
            sealed = seal(self.session_key, token.encode(errors="replace"), f"fairway/session/{account_id}")
            self.reply.session.CopyFrom(OidcSession(account_id=account_id, sealed_refresh_token=sealed))

    def refresh_token(self, session: OidcSession) -> str:
        try:
            plaintext = unseal(self.session_key, session.sealed_refresh_token, f"fairway/session/{session.account_id}")
        except SealBroken:
            raise Refused("the stored session is not valid", Kind.DENIED) from None
        return plaintext.decode()


class OidcExchange:
    def __init__(self, voter: VoterContext, web: Web, revocations: RevocationCache, audit: Recorder) -> None:
        self._voter = voter
        self._web = web
        self._revocations = revocations
        self._audit = audit
        self._issuers: dict[str, Issuer] = {}  # by provider id

    async def __call__(self, request: ExchangeRequest, address: str) -> ExchangeReply:
        key = requested_key(request)
        voter = self._voter
        provider = (await voter.current_store()).table(OidcProvider).unique("name", request.oidc.provider)
        if provider is None:
            raise _stale_link()
        attempt = _Attempt(self._issuer(provider), unseal_field(voter.identity, provider, "sealed_session_key"))
        try:
            envelopes = Envelopes(attempt.session_key, request.oidc.public_key, request.certificate_request_pem)
            step = envelopes.open(OidcStep, request.oidc.envelope)
        except ValueError:
            raise _stale_link() from None
        response = ExchangeReply()
        reply = attempt.reply
        try:
            if (account := await self._run_step(attempt, step)) is not None:
                response.credential.CopyFrom(credential(voter.store, voter.identity, account, key, clock.unix_ms()))
        except Refused as refused:
            reply.outcome = (
                OidcReply.OUTCOME_UNAVAILABLE if refused.kind is Kind.UNAVAILABLE else OidcReply.OUTCOME_REFUSED
            )
            reply.problem = refused.message
        action = _ACTIONS.get(step.WhichOneof("step") or "")
        if action and reply.outcome in (OidcReply.OUTCOME_DONE, OidcReply.OUTCOME_REFUSED):
            target = f"{provider.meta.name} {attempt.target}".strip()
            self._audit.note(attempt.actor, action, origin=address, target=target, refused=reply.problem)
        response.oidc_envelope = envelopes.seal(reply)
        return response

    def _issuer(self, provider: OidcProvider) -> Issuer:
        providers = self._voter.store.table(OidcProvider)
        self._issuers = {key: issuer for key, issuer in self._issuers.items() if providers.get(key) == issuer.provider}
        if provider.meta.id not in self._issuers:
            secret = unseal_field(self._voter.identity, provider, "sealed_client_secret").decode()
            self._issuers[provider.meta.id] = Issuer(provider, secret, self._web)
        return self._issuers[provider.meta.id]

    async def _run_step(self, attempt: _Attempt, step: OidcStep) -> Account | None:
        """Runs one step of a login, and returns the account that gets a certificate, if any."""
        issuer = attempt.issuer
        name = step.WhichOneof("step")
        if name is None or (name == "pipeline_token") != (issuer.provider.kind in PLATFORMS):
            raise Refused(f"provider {issuer.provider.meta.name} does not take this kind of login")
        if name == "pipeline_token":
            claims = await issuer.verify(step.pipeline_token)
            run = str(claims.get("run_id") or claims.get("job_id") or "")
            attempt.target = " ".join(filter(None, (*job_of(issuer.provider, claims).values(), run)))
            return await self._admit(attempt, claims)
        if name == "poll":
            return await self._poll(attempt, step.poll)
        if name == "refresh":
            return await self._refresh(attempt, step.refresh)
        if name == "logout":
            token = attempt.refresh_token(step.logout)
            if (account := self._voter.store.get(Account, step.logout.account_id)) is not None:
                attempt.actor = actor_of(account)
            await issuer.revoke(token)
        else:
            attempt.reply.device.CopyFrom(await issuer.begin_login(step.code_challenge))
        return None

    async def _poll(self, attempt: _Attempt, poll: OidcStep.Poll) -> Account | None:
        try:
            tokens = await attempt.issuer.redeem(poll.device_code, poll.code_verifier)
        except OAuthError as error:
            if error.code not in _PENDING_OUTCOMES:
                raise Refused(_FINAL_ERRORS.get(error.code, error.message), Kind.DENIED) from error
            attempt.reply.outcome = _PENDING_OUTCOMES[error.code]
            return None
        try:
            account = await self._admit(attempt, await self._user_claims(attempt, tokens))
        except Refused as refused:  # never retryable: the device code is used up
            raise Refused(refused.message, Kind.DENIED) from refused
        attempt.seal_session(account.meta.id, tokens)
        return account

    async def _refresh(self, attempt: _Attempt, session: OidcSession) -> Account:
        token = attempt.refresh_token(session)
        account = self._voter.store.get(Account, session.account_id)
        if account is None:
            raise Refused("the account of this login was removed", Kind.DENIED)
        attempt.actor = actor_of(account)
        if account.revoked_unix_ms:
            raise revoked_refusal(attempt.actor)
        tokens = await attempt.issuer.refresh(token)
        attempt.seal_session(account.meta.id, tokens)
        claims = await self._user_claims(attempt, tokens)
        if claims["sub"] != account.oidc.subject:
            raise Refused("the provider answered for somebody else", Kind.DENIED)
        return await self._admit(attempt, claims, account.meta.id)

    async def _user_claims(self, attempt: _Attempt, tokens: Mapping[str, Any]) -> Claims:
        claims = await attempt.issuer.person(tokens, wanted_claims(self._voter.store, attempt.issuer.provider))
        attempt.target = claims["sub"]
        return claims

    async def _admit(self, attempt: _Attempt, claims: Claims, account_id: str = "") -> Account:
        """Creates or extends the account for the claims. If `account_id` is given, that account must still exist."""

        def plan(draft: Draft) -> Account | Refused:
            if account_id and account_id not in draft.store.table(Account):
                raise Refused("the account of this login was removed", Kind.DENIED)
            return plan_login(draft, attempt.issuer.provider, claims)

        account = await self._voter.leading().writer.commit(plan)
        if isinstance(account, Refused):
            raise account
        attempt.actor = actor_of(account)
        self._revocations.check(PeerIdentity(PeerKind.ACCOUNT, account.meta.id))
        return account


def _stale_link() -> Refused:
    return Refused(
        "this link is out of date, or its provider was removed; an admin gets the current one with "
        "`fairway auth provider show`",
        Kind.NOT_FOUND,
    )
