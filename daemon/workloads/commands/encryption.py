"""Stores an operator's settings for the WireGuard encryption of traffic between hosts. Pure.

An epoch numbers a generation of keys, and `sending` is the epoch with which hosts currently encrypt.
"""

from __future__ import annotations

from daemon.leader.encryption.plan import KEY_AGE_MS_MIN, mode_of, target_epoch
from daemon.node.errors import Kind, Refused
from daemon.state.draft import Draft
from proto import control_pb2 as control
from proto import objects_pb2 as objects


def plan_update_encryption(draft: Draft, request: control.UpdateEncryptionRequest) -> None:
    """Records the requested settings or key rotation. Raises Refused."""
    before = next(iter(draft.store.table(objects.Cluster)))
    after = draft.edit(before)
    settings = after.network
    if request.encryption != objects.ENCRYPTION_UNSPECIFIED:
        settings.encryption = request.encryption
    if request.key_age_ms_max:
        if request.key_age_ms_max < KEY_AGE_MS_MIN:
            raise Refused(f"keys are replaced every {KEY_AGE_MS_MIN // 1000} s at most; give a greater age")
        settings.key_age_ms_max = request.key_age_ms_max
    if request.rotate:
        if settings.encryption != objects.ENCRYPTION_WIREGUARD:
            raise Refused(
                "there are no keys to replace: the cluster does not encrypt; "
                "turn it on with `fairway network encryption set wireguard`",
                Kind.NOT_POSSIBLE,
            )
        # A rotation that is already in progress satisfies the request.
        if mode_of(after.encryption).sending == target_epoch(after, after.encryption.sending_since_unix_ms):
            after.encryption.rotation_asked = True
