"""Revokes accounts again after a restore or recovery of the cluster's state has lost their revocation.

Hosts cache the revocations, and return them to the leader.
"""

from __future__ import annotations

import logging

from daemon.access.revocations import RETURNED_AT_ONCE_MAX, plan_restore_revocations, revocation_key
from daemon.leader.context import VoterContext, require_voter
from daemon.node.errors import Refused
from daemon.node.rpc.caller import Caller, require_node
from proto import objects_pb2 as objects
from proto.accounts_api_pb2 import ReturnRevocationsReply, ReturnRevocationsRequest

logger = logging.getLogger(__name__)


class RevocationsApi:
    def __init__(self, voter: VoterContext | None) -> None:
        self._voter = voter

    async def return_revocations(self, request: ReturnRevocationsRequest, caller: Caller) -> ReturnRevocationsReply:
        if len(request.revocations) > RETURNED_AT_ONCE_MAX:
            raise Refused(f"return at most {RETURNED_AT_ONCE_MAX} revocations at a time")
        voter = require_voter(self._voter)
        writer = voter.leading().writer
        key = revocation_key(voter.store, voter.identity)
        node = voter.store.get(objects.Node, require_node(caller))
        is_trusted = node is not None and node.role == objects.NODE_ROLE_VOTER
        actors = await writer.commit(
            lambda draft: plan_restore_revocations(draft, request.revocations, is_trusted, key), caller.actor
        )
        for actor in actors:
            logger.warning("%s is revoked again: %s remembers that it was", actor, caller.actor)
        return ReturnRevocationsReply()
