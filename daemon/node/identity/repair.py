"""Restores damaged identity files from the spare copy when the daemon starts. All calls block.

The identity files hold the host's keys, certificates and cluster membership. The "spare" is one file with a copy of all
of them (spare.py). Older builds change the files without updating the spare. So files that form a valid identity win
over the spare, and a spare is used only if it shares the key, the certificate or the membership with them.
"""

from __future__ import annotations

import logging
from pathlib import Path

from daemon.node.identity import spare
from daemon.node.identity.identity import (
    CERTIFICATE_FILE,
    CLUSTER_FILE,
    CLUSTER_KEY_FILE,
    FILE_MODES,
    KEY_FILE,
    Identity,
    IdentityBroken,
)
from daemon.node.identity.sealing import KEY_BYTES
from proto.process import damaged, durable

logger = logging.getLogger(__name__)


def load_repaired(folder: Path) -> Identity | None:
    """Loads the identity, repairing it if needed, and ensures that it has a spare. Raises IdentityBroken."""
    spare_files = spare.read(folder)
    differing_names = [name for name, content in spare_files.items() if _content(folder / name) != content]
    is_same_identity = any(
        name in spare_files and name not in differing_names for name in (KEY_FILE, CERTIFICATE_FILE, CLUSTER_FILE)
    )
    if differing_names and is_same_identity and not _files_are_valid(folder, differing_names):
        try:
            backup_folder = keep_copy(folder)
            for name in differing_names:
                durable.write(folder / name, spare_files[name], FILE_MODES[name])
        except OSError as error:
            raise IdentityBroken(f"the identity in {folder} is damaged, and cannot be repaired: {error}") from error
        logger.warning(
            "damaged or missing, and put back from the spare: %s; see %s", ", ".join(differing_names), backup_folder
        )
    identity = Identity.load(folder)
    if identity is None:
        return None
    if not _has_complete_keys(identity):
        raise IdentityBroken(f"the identity in {folder} is damaged: {CLUSTER_KEY_FILE} has the wrong size")
    identity.write_spare()
    return identity


def keep_copy(folder: Path) -> Path:
    """Copies the readable files of a damaged identity to a new folder, and returns that. Raises OSError."""
    backup_folder = damaged.place_for(folder)
    durable.make_folder(backup_folder, 0o700)
    for name in (*FILE_MODES, spare.FILE):
        if (content := _content(folder / name)) is not None:
            durable.write(backup_folder / name, content, 0o600)
    return backup_folder


def _files_are_valid(folder: Path, differing_names: list[str]) -> bool:
    try:
        identity = Identity.load(folder)
    except IdentityBroken:
        return False
    if identity is None or identity.issuer_of(identity.certificate) is None or not _has_complete_keys(identity):
        return False
    # The cluster key (which encrypts the store's secrets) cannot be validated, so a differing one counts as damaged
    # unless the certificate has changed too. If the spare's key is out of date, the store has the newer one.
    return CLUSTER_KEY_FILE not in differing_names or CERTIFICATE_FILE in differing_names


def _has_complete_keys(identity: Identity) -> bool:
    return identity.cluster_key is None or (bool(identity.cluster_key) and len(identity.cluster_key) % KEY_BYTES == 0)


def _content(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except OSError:
        return None
