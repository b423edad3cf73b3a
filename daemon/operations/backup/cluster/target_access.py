"""Reads and sets the credentials of a backup target (a restic repository), which are stored encrypted ("sealed").

A target has two passwords: the operator's, which also decrypts backups of the cluster's state, and one for the hosts,
which opens only the repository.
"""

from __future__ import annotations

from typing import NamedTuple

from daemon.node.identity.field_sealing import seal_fields, unseal_field
from daemon.node.identity.identity import Identity
from proto.data_backups_pb2 import BackupAccess, BackupTarget
from spec.volumes.backups import location_of


class Origin(NamedTuple):
    """Identifies the repository from which the cluster's state is restored."""

    series: str = ""  # the id that all state backups at one target share, which identifies that target
    # The hosts' credentials, derived from the password given for the restore. They may be newer than the state.
    hosts: BackupAccess | None = None


FILE_ORIGIN = Origin()  # for a restore from a file


def operator_access(identity: Identity, target: BackupTarget) -> BackupAccess:
    """Returns the target's credentials with the operator's password. Raises Refused."""
    return BackupAccess.FromString(unseal_field(identity, target, "sealed_access"))


def host_access(identity: Identity, target: BackupTarget) -> BackupAccess:
    """Returns the credentials that a host gets for a backup or restore. Raises Refused."""
    access = operator_access(identity, target)
    access.password = unseal_field(identity, target, "sealed_host_password").decode()
    access.key_id = target.host_key_id
    return access


def set_access(identity: Identity, target: BackupTarget, operator: BackupAccess, hosts: BackupAccess) -> None:
    """Seals the operator's and the hosts' credentials into the target, in place."""
    target.location = location_of(operator.repository)
    target.host_key_id = hosts.key_id
    target.sealed_access = operator.SerializeToString()
    target.sealed_host_password = hosts.password.encode()
    seal_fields(identity, target)
