"""Which versions of a bucket count as hidden, and which are purged."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from xml.etree.ElementTree import Element, SubElement, fromstring

import pytest
import trio

from storage.restic.bucket import BucketRefusal
from storage.restic.hidden_versions import tend

DAY_MS = 86_400_000
NOW_MS = 20 * DAY_MS
OLD, YOUNG, VISIBLE, OVERWRITTEN = (f"repo/data/{digit * 2}/{digit * 64}" for digit in "1234")
# Key, whether it is a delete marker, and the day of January 1970. Each file's latest version comes first.
VERSIONS = (
    *((OLD, True, 2), (OLD, False, 1), (YOUNG, True, 20), (YOUNG, False, 1), (VISIBLE, False, 1)),
    *((OVERWRITTEN, False, 3), (OVERWRITTEN, True, 2), (OVERWRITTEN, False, 1)),
    *(("repo/notes.txt", True, 2), ("repo/notes.txt", False, 1)),
    *((f"repo/inner/index/{'5' * 64}", True, 2), (f"repo/inner/index/{'5' * 64}", False, 1)),
)
EXPIRY = "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>"


@dataclass
class ListedBucket:
    """Lists one version on each page. `lifecycle` is a rule, or the code of an error."""

    lifecycle: str = "NoSuchLifecycleConfiguration"
    may_delete: bool = True
    prefix: str = "repo/"
    deleted: list[tuple[str, bool, int]] = field(default_factory=list)

    async def ask(self, method: str, query: Mapping[str, str], key: str = "") -> Element:
        if "lifecycle" in query:
            if not self.lifecycle.startswith("<"):
                raise BucketRefusal(self.lifecycle)
            return fromstring(f"<Rules><Rule>{self.lifecycle}</Rule></Rules>")
        page = Element("Page")
        if method == "DELETE":
            if not self.may_delete:
                raise BucketRefusal("AccessDenied")
            self.deleted.append(VERSIONS[int(query["versionId"])])
            return page
        index = int(query.get("version-id-marker", -1)) + 1
        key, is_marker, day = VERSIONS[index]
        entry = SubElement(page, "DeleteMarker" if is_marker else "Version")
        is_latest = not index or VERSIONS[index - 1][0] != key
        facts = {"Key": key, "VersionId": index, "IsLatest": is_latest, "Size": 100}
        more = {"IsTruncated": index + 1 < len(VERSIONS), "NextKeyMarker": key, "NextVersionIdMarker": index}
        for parent, values in ((entry, facts), (page, more)):
            for name, value in values.items():
                SubElement(parent, name).text = str(value).lower()
        SubElement(entry, "LastModified").text = f"1970-01-{day:02}T00:00:00.000Z"
        return page


@pytest.mark.parametrize(
    ("lifecycle", "expire", "hidden_bytes"),
    [
        ("NoSuchLifecycleConfiguration", False, 200),
        ("AccessDenied", False, 100),  # an unseen rule may yet delete the young one
        (f"<Status>Enabled</Status><Filter><Prefix></Prefix></Filter>{EXPIRY}", True, 200),
        (f"<Status>Enabled</Status><Prefix>repo/</Prefix>{EXPIRY}", True, 200),
        (f"<Status>Enabled</Status><Filter><Prefix>other/</Prefix></Filter>{EXPIRY}", False, 200),
        (f"<Status>Disabled</Status>{EXPIRY}", False, 200),
        ("<Status>Enabled</Status><AbortIncompleteMultipartUpload/>", False, 200),
    ],
)
def test_measuring_deletes_nothing(lifecycle: str, expire: bool, hidden_bytes: int) -> None:
    hidden = trio.run(tend, bucket := ListedBucket(lifecycle), NOW_MS, 0)
    assert (hidden.expire, hidden.bytes, bucket.deleted) == (expire, hidden_bytes, [])


def test_a_purge_deletes_only_restics_files_that_have_long_been_hidden_and_their_markers_last() -> None:
    hidden = trio.run(tend, bucket := ListedBucket(), NOW_MS, 7 * DAY_MS)
    assert bucket.deleted == [(OLD, False, 1), (OLD, True, 2)]
    assert (hidden.bytes, hidden.problem) == (100, "")


def test_a_refused_purge_is_reported() -> None:
    hidden = trio.run(tend, ListedBucket(may_delete=False), NOW_MS, 7 * DAY_MS)
    assert (hidden.bytes, hidden.problem) == (200, "the bucket answers AccessDenied")
