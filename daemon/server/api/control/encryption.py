"""Implements the control API's methods for the encryption of traffic between hosts."""

from __future__ import annotations

from daemon.access.call import Call
from daemon.leader.encryption.progress import encryption_reply
from daemon.workloads.commands.encryption import plan_update_encryption
from proto import control_pb2 as control
from proto.process import clock
from raft.store import Store


class ControlEncryption:
    """Runs on the leader."""

    async def get_encryption(self, _request: control.GetEncryptionRequest, call: Call) -> control.EncryptionReply:
        return self._reply(call, await call.current_store())

    async def update_encryption(self, request: control.UpdateEncryptionRequest, call: Call) -> control.EncryptionReply:
        await call.commit(lambda draft: plan_update_encryption(draft, request))
        return self._reply(call, call.store)

    def _reply(self, call: Call, store: Store) -> control.EncryptionReply:
        sessions = call.leading().sessions
        return encryption_reply(
            store, sessions.cluster_network_revision(), sessions.network_revisions(), clock.unix_ms()
        )
