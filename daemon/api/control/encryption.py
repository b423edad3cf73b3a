"""The control API's methods about encryption of what goes between hosts."""

from __future__ import annotations

from daemon.api.control.part import ControlPart
from daemon.commands.encryption import plan_update_encryption
from daemon.leader.encryption_words_plan import encryption_reply
from daemon.rpc.caller import Caller
from proto import control_pb2 as control
from proto.process import clock
from raft.store import Store


class ControlEncryption(ControlPart):
    """Runs on the leader."""

    async def get_encryption(self, _request: control.GetEncryptionRequest, _caller: Caller) -> control.EncryptionReply:
        return self._reply(await self._context.current_store())

    async def update_encryption(
        self, request: control.UpdateEncryptionRequest, caller: Caller
    ) -> control.EncryptionReply:
        await self._change(caller, lambda store: plan_update_encryption(store, request))
        return self._reply(self._context.store)

    def _reply(self, store: Store) -> control.EncryptionReply:
        sessions = self._context.leading().sessions
        return encryption_reply(
            store, sessions.cluster_network_revision(), sessions.network_revisions(), clock.unix_ms()
        )
