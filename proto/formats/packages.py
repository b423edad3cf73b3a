"""Defines Fairway's two package formats (Debian package and wheel), their size limits, and what is signed."""

from __future__ import annotations

DEB_MAGIC = b"!<arch>\ndebian-binary"  # deb(5)
WHEEL_MAGIC = b"PK\x03\x04"  # a ZIP file
BUILD_SCRIPT = "fairway/packaging/on_host.sh"  # in a wheel; turns it into a Debian package
BUILD_IN_PACKAGE = "usr/lib/fairway/build"  # the folder in a Debian package that holds Fairway's programs
BUILT_ON_HOST = "/usr/lib/fairway/built-on-host"  # marks a package that BUILD_SCRIPT has built
PACKAGE_BYTES_MAX = 1 << 30
OLDER_HOST_PACKAGE_BYTES_MAX = 100 << 20  # the limit of hosts whose Fairway version predates large packages


def signed_text(sha256: str) -> bytes:
    """Returns the bytes that a package's Ed25519 signature covers, given its hexadecimal SHA-256 digest."""
    return f"fairway package sha256:{sha256}".encode()
