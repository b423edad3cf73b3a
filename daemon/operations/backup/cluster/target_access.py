"""Reads and sets the sealed passwords and keys of a backup target."""

from __future__ import annotations

from typing import NamedTuple

from daemon.node.identity.field_sealing import seal_fields, unseal_field
from daemon.node.identity.identity import Identity
from proto.data_backups_pb2 import BackupAccess, BackupTarget
from spec.volumes.backups import location_of


class Origin(NamedTuple):
    """Identifies the repository that a state is restored from."""

    series: str = ""  # of its snapshot; identifies its target
    hosts: BackupAccess | None = None  # for the password that was given, which may be newer than the state


FILE_ORIGIN = Origin()


def operator_access(identity: Identity, target: BackupTarget) -> BackupAccess:
    """Returns the target's credentials with the operator's password. Raises Refused."""
    return BackupAccess.FromString(unseal_field(identity, target, "sealed_access"))


def host_access(identity: Identity, target: BackupTarget) -> BackupAccess:
    """Returns the credentials that a host gets for a run. Raises Refused."""
    access = operator_access(identity, target)
    access.password = unseal_field(identity, target, "sealed_host_password").decode()
    access.key_id = target.host_key_id
    return access


def set_access(identity: Identity, target: BackupTarget, own: BackupAccess, hosts: BackupAccess) -> None:
    """Seals the operator's and the hosts' credentials into the target, in place."""
    target.location = location_of(own.repository)
    target.host_key_id = hosts.key_id
    target.sealed_access, target.sealed_host_password = own.SerializeToString(), hosts.password.encode()
    seal_fields(identity, target)
