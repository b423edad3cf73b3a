"""What a snapshot's tags carry."""

from proto.data_backups_pb2 import BackupSnapshot
from storage.restic.tags import snapshot_of, tags_of


def listed(*tags: str) -> BackupSnapshot:
    return snapshot_of({"id": "", "time": "1970-01-01T00:00:00Z", "tags": tags})


def test_age_and_size_come_back() -> None:
    labels = BackupSnapshot(volume="shop/data", stamp_unix_ms=1_800_000_000_000, behind=True, disk_bytes=1 << 40)
    labels.ports.extend([3306, 33060])
    assert listed(*tags_of(labels)) == labels


def test_numbers_that_make_no_sense_are_ignored() -> None:
    assert listed("stamp=soon", "disk=-1", f"disk={'9' * 30}") == BackupSnapshot()
