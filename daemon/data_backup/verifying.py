"""Checks a repository, and restores a sample of the newest backup of everything in it. Nothing is written to a disk."""

from __future__ import annotations

import secrets

from daemon.rpc.service import Send
from proto.data_backups_pb2 import BackupSnapshot, VerifyBackupsReply
from spec.volumes.backups import IMAGE
from spec.words import bytes_text, in_tenant
from storage.restic.process import ResticFailure
from storage.restic.repository import Repository

SAMPLE_PERCENT = 5
SAMPLE_FILES = 3  # of each backup


async def verify(repository: Repository, cluster_id: str, all_data: bool, send: Send) -> None:
    """Raises ResticFailure or OSError where the repository cannot be opened."""
    own = [each for each in await repository.snapshots() if each.cluster_id == cluster_id and not each.incomplete]
    percent = 100 if all_data else SAMPLE_PERCENT
    try:
        await repository.unlock()
        await repository.check(percent)
        await send(VerifyBackupsReply(subject="repository", message=f"structure and {percent}% of the data are intact"))
    except ResticFailure as error:
        await send(VerifyBackupsReply(subject="repository", message=str(error), failed=True))
    newest = {in_tenant(each.volume, each.tenant) or "the cluster's state": each for each in own if each.kind != IMAGE}
    if not newest:
        await send(VerifyBackupsReply(subject="repository", message="it has no backup of this cluster", failed=True))
    for subject, snapshot in sorted(newest.items()):
        try:
            await send(VerifyBackupsReply(subject=subject, message=await _restore_sample(repository, snapshot)))
        except ResticFailure as error:
            await send(VerifyBackupsReply(subject=subject, message=f"backup {snapshot.id[:8]}: {error}", failed=True))


async def _restore_sample(repository: Repository, snapshot: BackupSnapshot) -> str:
    """restic checks each piece against its hash."""
    sample: list[tuple[int, str, int]] = []
    count = read_bytes = 0

    def consider(path: str, size_bytes: int) -> None:
        nonlocal count
        count += 1
        if "\ufffd" not in path:  # restic's JSON has lost the bytes of such a name
            sample[:] = sorted([*sample, (secrets.randbits(32), path, size_bytes)])[:SAMPLE_FILES]

    async def measure(data: bytes) -> None:
        nonlocal read_bytes
        read_bytes += len(data)

    await repository.files(snapshot.id, consider)
    for _, path, _ in sample:
        await repository.dump(snapshot.id, path, measure)
    return f"restored {len(sample)} of {count} files ({bytes_text(read_bytes)}) from backup {snapshot.id[:8]}"
