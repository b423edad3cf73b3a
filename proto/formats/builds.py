"""Identifies which build of Fairway a package holds, and orders versions.

A build is a version and the digest of Fairway's own files. So a wheel, the Debian packages that are made from it for
any architecture, and a host that has installed one of them all name the same build.
"""

from __future__ import annotations

import csv
import email
import hashlib
import io
import re
import tarfile
import zipfile
import zlib
from dataclasses import dataclass
from pathlib import Path

from proto.formats.packages import DEB_MAGIC

METADATA_BYTES_MAX = 16 << 20
_VERSION = re.compile(r"[0-9][0-9A-Za-z.+~-]{0,63}")
_FILE_NAME = re.compile(r"fairway[-_]([0-9][0-9A-Za-z.+~]{0,63})[-_].*\.(?:deb|whl)")
_WHEEL_RECORD = re.compile(r"fairway-([^/]+)\.dist-info/RECORD")
# A Debian package is an ar archive, and control.tar is its second member (deb(5)).
_CONTROL_OFFSET = 72
_HEADER_BYTES = 60
_SIZE_FIELD = slice(48, 58)


@dataclass(frozen=True)
class BuildId:
    """Names a build. An empty field is unknown; Debian packages before 0.19.0 state no digest."""

    version: str = ""
    digest: str = ""


def is_newer(version: str, other: str) -> bool:
    """Returns whether `version` comes after `other`. An unknown version is neither newer nor older."""
    numbers = version_numbers(other)
    return bool(numbers) and version_numbers(version) > numbers


def version_numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"[0-9]{1,18}", version)[:3]))


def digest_of_record(record: str) -> str:
    """Returns the digest of the build that a wheel's or an installation's RECORD lists, or "" if it lists none."""
    rows = [row for row in csv.reader(record.splitlines()) if len(row) > 1]
    files = sorted(f"{row[0]} {row[1]}\n" for row in rows if row[0].startswith("fairway/") and row[1])
    return hashlib.sha256("".join(files).encode()).hexdigest() if files else ""


def version_in_name(file_name: str) -> str:
    match = _FILE_NAME.fullmatch(file_name)
    return match[1] if match else ""


def identify(package: Path) -> BuildId:
    """Returns the build in a wheel or Debian package. Falls back to the version in the file's name."""
    with package.open("rb") as file:
        try:
            build = _identify_debian_package(file) if file.read(len(DEB_MAGIC)) == DEB_MAGIC else _identify_wheel(file)
        except (ValueError, LookupError, EOFError, csv.Error, tarfile.TarError, zipfile.BadZipFile, zlib.error):
            build = BuildId()  # it is damaged (which hosts detect), or an older package compressed with Zstandard
    return build if _VERSION.fullmatch(build.version) else BuildId(version_in_name(package.name))


def _identify_wheel(file: io.BufferedReader) -> BuildId:
    with zipfile.ZipFile(file) as archive:
        for name in archive.namelist():
            if match := _WHEEL_RECORD.fullmatch(name):
                with archive.open(name) as record:
                    return BuildId(match[1], digest_of_record(record.read(METADATA_BYTES_MAX).decode()))
    return BuildId()


def _identify_debian_package(file: io.BufferedReader) -> BuildId:
    file.seek(_CONTROL_OFFSET)
    size_bytes = int(file.read(_HEADER_BYTES)[_SIZE_FIELD])
    with tarfile.open(fileobj=io.BytesIO(file.read(min(size_bytes, METADATA_BYTES_MAX)))) as archive:
        control = archive.extractfile("./control")
        fields = email.message_from_bytes(control.read(METADATA_BYTES_MAX) if control else b"")
    return BuildId(str(fields.get("Version", "")), str(fields.get("Fairway-Build", "")))
