"""A bucket that keeps the files that restic deletes. tests/volumes/ has the same with a real one."""

from __future__ import annotations

from proto.data_backups_pb2 import HiddenVersions
from tests.simulated.backups import access
from tests.simulated.data_backups.app import deployed, refused, write
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.restic import Stored

BUCKET = "s3:s3.example.test/backups"
PURGE = ("--replace", "--purge-hidden-after", "7d")
ADVICE = "--purge-hidden-after"


def create(cluster: Cluster, *options: str, repository: str = BUCKET) -> Stored:
    cluster.fairway("backup", "target", "create", "offsite", f"--repository={repository}", access(cluster)[1], *options)
    stored = cluster.links.repositories[repository]
    stored.hidden = HiddenVersions(bytes=5 << 30, count=300)
    return stored


def backed_up(cluster: Cluster) -> None:
    deployed(cluster)
    write(cluster, a="precious")
    cluster.fairway("volume", "backup", "db/data")


def test_they_stay_and_are_reported_until_the_operator_chooses(one: Cluster) -> None:
    stored = create(one)
    backed_up(one)
    assert "5 GiB so far" in one.fairway("backup", "verify").stdout.replace("5.0 ", "5 ")
    assert ADVICE in one.fairway("doctor", ok=False).stdout and stored.hidden.count
    stored.hidden.expire = True
    assert ADVICE not in one.fairway("backup", "verify").stdout + one.fairway("doctor", ok=False).stdout
    create(one, *PURGE)
    create(one, "--replace")  # new keys leave the choice alone
    one.fairway("backup", "verify")
    assert not stored.hidden.count


def test_they_are_not_purged_from_a_repository_that_has_lost_backups(one: Cluster) -> None:
    stored = create(one, *PURGE)
    backed_up(one)
    stored.snapshots.clear()
    assert one.fairway("backup", "verify", ok=False).returncode and stored.hidden.count


def test_the_choice_is_for_one_bucket(one: Cluster) -> None:
    create(one, *PURGE)
    other = create(one, "--replace", repository="s3:s3.example.test/protected")
    backed_up(one)
    assert ADVICE in one.fairway("backup", "verify").stdout and other.hidden.count
    assert "needs an s3: repository" in refused(one, "backup", "target", "create", "nas", *access(one, "nas"), *PURGE)
