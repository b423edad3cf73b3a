"""Renewal without a leader: for a cluster that was off for longer than its certificates live.

No leader can be reached with a certificate that has expired, and without voters with good ones there is none. So each
voter, which holds the key of the cluster's CA, signs its own; the others ask at a voter's join port, which takes hosts
without a certificate. A voter's own is due at once: the leader soon signs another, and notes when that one ends.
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
_DAYS_LEFT = NODE_LIFETIME_DAYS // 5  # renewal begins when a third is left


def is_out_of_date(identity: Identity, now_unix_ms: int) -> bool:
    """Whether the certificate has expired, or is not valid yet because it was signed while a clock was ahead."""
    begins_unix_ms, expires_unix_ms = validity_unix_ms(identity.certificate)
    return not begins_unix_ms <= now_unix_ms < expires_unix_ms


def backdated(now_unix_ms: int) -> int:
    """The time to sign with for a certificate that is due for renewal at once."""
    return now_unix_ms - (NODE_LIFETIME_DAYS - _DAYS_LEFT) * _DAY_MS


def sign_own(identity: Identity, store: Store, now_unix_ms: int) -> bytes:
    """A certificate for this voter, PEM, which is due for renewal. Raises Refused where its state does not allow it."""
    authority = open_authority(cluster_of(store), identity.cluster_key)
    return authority.sign_node(identity.key.public_key(), identity.cluster_id, backdated(now_unix_ms))


def renew_from_disk(identity: Identity, raft_folder: Path, now_unix_ms: int) -> None:
    """Before this voter takes part in consensus; blocking. What fails is logged: the renewal goes on trying."""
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
