"""Stores on disk the admins whose certificates this host has signed, until the cluster has recorded them."""

from __future__ import annotations

import logging
import re
from pathlib import Path

from google.protobuf.message import DecodeError

from daemon.node.identity.identity import Identity
from daemon.node.identity.keys import PublicKey, public_key_sha256
from daemon.node.ids import new_id
from proto.contexts_pb2 import RecordAdminRequest
from proto.process import durable

logger = logging.getLogger(__name__)

LABEL_CHARACTERS_MAX = 40
_SUFFIX_CHARACTERS = 6


def admin_name(label: str) -> str:
    """Returns a name with a random suffix, which makes it unique without asking a leader."""
    words = re.findall(r"[a-z0-9]+", label.lower()[:LABEL_CHARACTERS_MAX])
    return "-".join(("admin", *words, new_id()[-_SUFFIX_CHARACTERS:]))


def remember(identity: Identity, name: str, key: PublicKey, now_unix_ms: int) -> RecordAdminRequest:
    """Saves a new admin.

    A failed write is only logged, because a full disk must not lock root out. The cluster then records the admin when
    the certificate is first used.
    """
    admin = RecordAdminRequest(
        name=name,
        issued_on=identity.membership.node_name,
        issued_unix_ms=now_unix_ms,
        public_key_sha256=public_key_sha256(key),
    )
    logger.info("issued a certificate for operator/%s", admin.name)
    try:
        durable.make_folder(_folder(identity), 0o700)
        durable.write(_folder(identity) / admin.name, admin.SerializeToString())
    except OSError as error:
        logger.warning("cannot remember operator/%s: %s", admin.name, error)
    return admin


def unrecorded(identity: Identity) -> list[RecordAdminRequest]:
    admins = []
    for path in sorted(_folder(identity).glob("admin-*")):
        try:
            admins.append(RecordAdminRequest.FromString(path.read_bytes()))
        except FileNotFoundError:
            continue
        except (OSError, DecodeError):
            admins.append(RecordAdminRequest())
        admins[-1].name = path.name
    return admins


def forget(identity: Identity, name: str) -> None:
    (_folder(identity) / name).unlink(missing_ok=True)


def _folder(identity: Identity) -> Path:
    return identity.folder / f"new-admins-{identity.cluster_id}"
