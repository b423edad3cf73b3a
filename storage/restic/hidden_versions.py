"""Measures and purges the files that restic has deleted, and that a bucket with versioning still stores.

Such a bucket answers a deletion by adding a delete marker above the file's versions, which hides them and frees no
space. Backblaze B2 always does that. Earlier versions of a file that is still visible are never touched: restic does
not overwrite files, so they may be all that is left after somebody else has.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from datetime import datetime
from xml.etree.ElementTree import Element

from proto.data_backups_pb2 import HiddenVersions
from storage.restic.bucket import Bucket, BucketRefusal
from storage.restic.process import ResticFailure

PAGES_MAX = 5000  # of up to 1,000 versions each
VERSIONS_OF_FILE_MAX = 1000
PURGED_MAX = 20_000  # files in one pass; the next pass takes the rest
# If the bucket does not show its rules, only files that were hidden this long ago show that none deletes them.
UNKNOWN_RULE_MS = 3 * 86_400_000
_RESTIC_FILE = re.compile(r"(data/[0-9a-f]{2}|index|snapshots|locks|keys)/[0-9a-f]{64}")


@dataclass
class _File:
    key: str
    hidden_unix_ms: int = 0  # 0: it is visible
    bytes: int = 0
    version_ids: list[str] = field(default_factory=list)
    marker_ids: list[str] = field(default_factory=list)


async def tend(bucket: Bucket, now_unix_ms: int, purge_after_ms: int) -> HiddenVersions:
    """Deletes the files that have been hidden for `purge_after_ms`, unless that is 0, and measures the others."""
    rule = await _has_expiry_rule(bucket)
    hidden = HiddenVersions(expire=bool(rule))
    due_files: list[_File] = []
    async for file in _hidden_files(bucket):
        age_ms = now_unix_ms - file.hidden_unix_ms
        if 0 < purge_after_ms <= age_ms and len(due_files) < PURGED_MAX:
            due_files.append(file)
        elif rule is not None or purge_after_ms or age_ms >= UNKNOWN_RULE_MS:
            _count(hidden, file)
    for file in due_files:  # only now, since the listing resumes at versions that must still exist
        if not hidden.problem:
            try:
                # The markers go last, or an interruption would make the file visible again.
                for version_id in (*file.version_ids, *file.marker_ids):
                    await bucket.ask("DELETE", {"versionId": version_id}, file.key)
                continue
            except ResticFailure as error:
                hidden.problem = str(error)
        _count(hidden, file)
    return hidden


def _count(hidden: HiddenVersions, file: _File) -> None:
    hidden.bytes += file.bytes
    hidden.count += bool(file.version_ids)


async def _has_expiry_rule(bucket: Bucket) -> bool | None:
    """Returns whether a lifecycle rule deletes the repository's hidden data; None if the bucket does not say."""
    try:
        rules = (await bucket.ask("GET", {"lifecycle": ""})).findall("Rule")
    except BucketRefusal as refusal:
        return False if refusal.code == "NoSuchLifecycleConfiguration" else None
    return any(
        rule.findtext("Status") == "Enabled"
        and rule.find("NoncurrentVersionExpiration/NoncurrentDays") is not None
        and rule.find(".//Tag") is None
        and f"{bucket.prefix}data/".startswith(rule.findtext(".//Prefix", ""))
        for rule in rules
    )


async def _hidden_files(bucket: Bucket) -> AsyncIterator[_File]:
    """Yields restic's files whose latest version is a delete marker."""
    query = {"versions": "", "prefix": bucket.prefix}
    files: dict[str, _File] = {}
    for _ in range(PAGES_MAX):
        page = await bucket.ask("GET", query)
        for entry in page:
            key = entry.findtext("Key", "")
            is_restics = key.startswith(bucket.prefix) and _RESTIC_FILE.fullmatch(key.removeprefix(bucket.prefix))
            if entry.tag in ("Version", "DeleteMarker") and is_restics:
                _add(files.setdefault(key, _File(key)), entry)
        next_key = page.findtext("NextKeyMarker", "") if page.findtext("IsTruncated") == "true" else ""
        for key in files.keys() - {next_key}:  # the versions of the last file may continue on the next page
            if (file := files.pop(key)).hidden_unix_ms:
                yield file
        if not next_key:
            return
        query |= {"key-marker": next_key, "version-id-marker": page.findtext("NextVersionIdMarker", "")}
    raise ResticFailure("the bucket has too many versions to list")


def _add(file: _File, entry: Element) -> None:
    version_id = entry.findtext("VersionId", "")
    if not version_id or len(file.version_ids) + len(file.marker_ids) >= VERSIONS_OF_FILE_MAX:
        raise ResticFailure("the bucket's list of versions cannot be used")
    with contextlib.suppress(ValueError):
        if entry.tag == "Version":
            file.version_ids.append(version_id)
            file.bytes += max(int(entry.findtext("Size", "0")), 0)
        else:
            file.marker_ids.append(version_id)
            if entry.findtext("IsLatest") == "true":
                file.hidden_unix_ms = int(datetime.fromisoformat(entry.findtext("LastModified", "")).timestamp() * 1000)
