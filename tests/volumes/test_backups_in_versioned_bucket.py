"""The real restic on a bucket that keeps hidden versions, as Backblaze B2 does. SeaweedFS stands in for it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.cluster import Cluster
from tests.system.conftest import keep_logs, make_lab
from tests.volumes.object_store import CLIENT, KEYS, object_store

pytestmark = [pytest.mark.lab, pytest.mark.release(seconds=90)]

APP = """
name: notes
services:
  s: {image: "busybox:1", init: true, command: [sleep, 1d], volumes: ["data:/data"]}
volumes:
  data: {x-fairway: {backup: {to: offsite}}}
"""
SIZE_BYTES = 3_000_000


class Store:
    """Looks at the bucket with curl, from outside."""

    def __init__(self, cluster: Cluster, repository: str) -> None:
        self.cluster = cluster
        self.repository = repository

    def request(self, path: str, *options: str) -> str:
        signing = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", ":".join(KEYS.values())]
        signing += ["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        command = ["curl", "-sS", "--fail-with-body", *signing, *options, self.repository.removeprefix("s3:") + path]
        return self.cluster.lab.run_in(CLIENT, command).stdout

    def stored_bytes(self) -> int:
        return sum(map(int, re.findall(r"<Size>(\d+)</Size>", self.request("?versions="))))


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    with make_lab(1) as lab:
        cluster = Cluster(lab, tmp_path)
        with object_store(cluster) as repository:
            yield Store(cluster, repository)
        keep_logs(lab)


def test_hidden_versions_are_reported_and_deleted_only_on_request(store: Store, tmp_path: Path) -> None:
    cluster = store.cluster
    store.request("", "-X", "PUT")
    versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    store.request("?versioning=", "-X", "PUT", "-H", "content-type: text/xml", "--data-binary", versioning)
    store.request("/fairway/notes.txt", "-X", "PUT", "-H", "content-type: text/plain", "--data-binary", "not restic's")
    store.request("/fairway/notes.txt", "-X", "DELETE")
    (tmp_path / "password").write_text("correct horse battery staple")
    (tmp_path / "keys").write_text("".join(f"{name}={value}\n" for name, value in KEYS.items()))
    (tmp_path / "compose.yaml").write_text(APP)
    create = ["backup", "target", "create", "offsite", f"--repository={store.repository}/fairway"]
    create += [f"--password-file={tmp_path}/password", f"--env-file={tmp_path}/keys"]
    created = cluster.fairway(*create)
    cluster.load_image("busybox")
    cluster.fairway("deploy", str(tmp_path / "compose.yaml"), "--settle", "0s")
    for _ in range(2):
        cluster.fairway("exec", "notes/s", "--", "sh", "-c", f"head -c {SIZE_BYTES} /dev/urandom > /data/rows")
        cluster.fairway("volume", "backup", "notes/data")
    first, _ = cluster.fairway("backup", "ls", "--volume", "notes/data", "-q").stdout.split()
    cluster.fairway("backup", "rm", "--volume", "notes/data", first)
    assert "--purge-hidden-after" in " ".join(cluster.fairway("doctor", ok=False).stdout.split())
    assert "--purge-hidden-after" in created.stderr
    assert "note   bucket: " in cluster.fairway("backup", "verify").stdout
    assert store.stored_bytes() > 2 * SIZE_BYTES

    cluster.fairway(*create, "--replace", "--purge-hidden-after", "1s")
    cluster.fairway("backup", "verify")
    assert SIZE_BYTES < store.stored_bytes() < 1.1 * SIZE_BYTES
    assert "notes.txt" in store.request("?versions=")
    assert "--purge-hidden-after" not in cluster.fairway("doctor", ok=False).stdout
    cluster.fairway("backup", "verify", "--all-data")
