"""Renews certificates without a leader, for a cluster that was off for longer than their lifetime.

A host with an expired certificate cannot connect to a leader, and voters without valid ones cannot elect one. So each
voter signs its own with the CA's key. Other hosts ask at a voter's join port (where new hosts join), which needs no
certificate. A certificate that a voter has signed for itself is due for renewal at once, so the leader soon signs
another and records its expiry.
"""

from __future__ import annotations

import logging
from pathlib import Path

from daemon.node.errors import Refused
from daemon.node.identity.authority import cluster_of, open_authority
from daemon.node.identity.certificates import NODE_LIFETIME_DAYS, validity_unix_ms
from daemon.node.identity.identity import Identity
from raft.database import FILE_NAME, open_database
from raft.errors import MemberFault
from raft.state_file import StateFile
from raft.store import Store

logger = logging.getLogger(__name__)

_DAY_MS = 86_400_000
# How long a backdated certificate stays valid. Renewal is due at once, since less than a third of its life is left.
_REMAINING_DAYS = NODE_LIFETIME_DAYS // 5


def is_out_of_date(identity: Identity, now_unix_ms: int) -> bool:
    """Returns whether the certificate has expired, or is not valid yet because its signer's clock was ahead."""
    begins_unix_ms, expires_unix_ms = validity_unix_ms(identity.certificate)
    return not begins_unix_ms <= now_unix_ms < expires_unix_ms


def backdated(now_unix_ms: int) -> int:
    """Returns the signing time that makes a certificate due for renewal at once."""
    return now_unix_ms - (NODE_LIFETIME_DAYS - _REMAINING_DAYS) * _DAY_MS


def sign_own(identity: Identity, store: Store, now_unix_ms: int) -> bytes:
    """Returns a PEM certificate for this voter, due for renewal at once. Raises Refused if it lacks the CA's key."""
    authority = open_authority(cluster_of(store), identity.cluster_key)
    return authority.sign_node(identity.key.public_key(), identity.cluster_id, backdated(now_unix_ms))


def renew_from_disk(identity: Identity, raft_folder: Path, now_unix_ms: int) -> None:
    """Renews an out-of-date certificate before Raft starts. Blocks. Failures are logged; renewal.py retries."""
    if not is_out_of_date(identity, now_unix_ms) or not (raft_folder / FILE_NAME).exists():
        return
    try:
        database = open_database(raft_folder / FILE_NAME)
        try:
            store = Store()
            StateFile(database).load(store)
        finally:
            database.close()
        identity.renew(sign_own(identity, store, now_unix_ms), now_unix_ms)
    except (Refused, MemberFault, ValueError, OSError) as error:
        logger.error(
            "the certificate of this host is out of date and could not be renewed from its own state: %s", error
        )
        return
    logger.warning("the certificate of this host was out of date; it was renewed")
