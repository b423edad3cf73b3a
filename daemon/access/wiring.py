"""Registers the background loops and API handlers of accounts, logins and the audit log with the daemon.

Each function gets the daemon's components (`Parts`), and yields `Feature` objects that list what to run and serve.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from daemon.access.accounts import plan_prune
from daemon.access.audit.calls import audited
from daemon.access.audit.exchanges import with_audit
from daemon.access.audit.retention.controller import RetentionController
from daemon.access.enforcement import Enforcement
from daemon.access.exchange import AccountExchange
from daemon.access.oidc.exchange import OidcExchange
from daemon.access.revocations import revocation_key
from daemon.access.token_renewal import plan_revoke_old_secrets
from daemon.leader.loops import Loop
from daemon.monitoring.webhooks.events import AuditSender
from daemon.server.api.admin_contexts import record_new_admins
from daemon.server.api.control.accounts import ControlAccounts
from daemon.server.api.control.audit import ControlAudit
from daemon.server.api.control.contexts import ControlContexts
from daemon.server.api.control.oidc import ControlOidc
from daemon.server.api.host.audit import AuditApi
from daemon.server.api.host.revocations import RevocationsApi
from daemon.server.assembly.feature import Feature
from daemon.server.assembly.parts import Parts


def audit(parts: Parts) -> Iterator[Feature]:
    voter_parts = parts.voter_parts
    yield Feature(host_handlers=[AuditApi(voter_parts.audit if voter_parts is not None else None)])
    if voter_parts is not None:
        voter = voter_parts.context
        index = voter_parts.audit_index
        retention = RetentionController(voter, index)  # outlives Raft terms, to notice clock jumps between them
        yield Feature(
            background_loops={"audit records": voter_parts.audit.run, "audit index": index.run},
            leader_loops=lambda _: [retention.loop(), AuditSender(voter, index).loop()],
            control_handlers=[ControlAudit(index)],
            interceptors=[partial(audited, voter_parts.audit)],
        )


def contexts(parts: Parts) -> Iterator[Feature]:
    if (voter := parts.voter) is not None:
        yield Feature(
            background_loops={"new admins": partial(record_new_admins, voter)}, control_handlers=[ControlContexts()]
        )


def accounts(parts: Parts) -> Iterator[Feature]:
    revocations = parts.revocations
    yield Feature(
        background_loops={"revocations": partial(revocations.run, parts.peers, parts.link.leader)},
        view_listeners=[revocations.view_changed],
        host_handlers=[RevocationsApi(parts.voter)],
    )
    if (voter_parts := parts.voter_parts) is None:
        return
    voter = voter_parts.context

    async def prune() -> None:
        await voter.leading().writer.commit(plan_prune)
        await voter.leading().writer.commit(
            lambda draft: plan_revoke_old_secrets(draft, revocation_key(draft.store, voter.identity))
        )

    enforcement = Enforcement(voter, revocations)
    yield Feature(
        background_loops={"open streams": enforcement.run},
        leader_loops=lambda _: [Loop("old accounts", 600, prune)],
        control_handlers=[ControlAccounts()],
        interceptors=[enforcement.around],
        exchanges={"account": with_audit(AccountExchange(voter, revocations), voter_parts.audit)},
    )


def oidc(parts: Parts) -> Iterator[Feature]:
    if (voter_parts := parts.voter_parts) is not None:
        voter = voter_parts.context
        web = parts.machine.web()
        exchange = OidcExchange(voter, web, parts.revocations, voter_parts.audit)
        yield Feature(control_handlers=[ControlOidc(web)], exchanges={"oidc": exchange})
