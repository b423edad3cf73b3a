"""The two forms of a package of Fairway, its limits, and how one is signed."""

from __future__ import annotations

DEB_MAGIC, WHEEL_MAGIC = b"!<arch>\ndebian-binary", b"PK\x03\x04"  # deb(5); a ZIP file
BUILD_SCRIPT = "fairway/packaging/on_host.sh"  # in a wheel; turns it into a Debian package
BUILD_IN_PACKAGE = "usr/lib/fairway/build"
BUILT_ON_HOST = "/usr/lib/fairway/built-on-host"  # only in such a package
PACKAGE_BYTES_MAX = 1 << 30
OLDER_HOST_PACKAGE_BYTES_MAX = 100 << 20  # for hosts without BUILD_FEATURE_LARGE_PACKAGES


def signed_text(sha256: str) -> bytes:
    """What the Ed25519 signature of the package with this digest (hexadecimal) is made of."""
    return f"fairway package sha256:{sha256}".encode()
