"""Builds the Debian package of this source tree for this machine's architecture (`./run package`)."""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from building import SOURCE, build_full_wheel, digest, report_step
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from deb_archive import compress
from deb_contents import build_package
from libraries import Wheels

from proto.formats.packages import OLDER_HOST_PACKAGE_BYTES_MAX, signed_text


def main() -> None:
    parser = argparse.ArgumentParser(prog="./run package", description="Build FILE.deb and FILE.deb.sha256.")
    add_options(parser)
    arguments = parser.parse_args()
    os.umask(0o022)
    try:
        arguments.output.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="fairway-package-") as work:
            package = build(Path(work), build_full_wheel(Path(work)), arguments.output)
        sign(package, arguments.sign)
    except (OSError, ValueError, subprocess.SubprocessError) as error:
        sys.exit(f"./run package: {error}")
    sys.stdout.write(f"{package}\n")


def build(work: Path, wheel: Path, output: Path) -> Path:
    """Builds the package into `output`. Raises ValueError, and writes nothing there, if hosts would refuse it."""
    uncompressed = build_package(work, wheel, Wheels())
    report_step(f"compressing {uncompressed.name}")
    package = work / "compressed.deb"
    compress(uncompressed, package)
    size_bytes = package.stat().st_size
    if size_bytes > OLDER_HOST_PACKAGE_BYTES_MAX:
        raise ValueError(
            f"{uncompressed.name} has {size_bytes:,} bytes, but hosts up to 0.13.1 refuse an upgrade of more than "
            f"{OLDER_HOST_PACKAGE_BYTES_MAX:,}; leave files out of the package, or raise the level in deb_archive.py"
        )
    return Path(shutil.move(package, output / uncompressed.name))


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--output", type=Path, default=SOURCE / "dist", metavar="FOLDER", help="default: dist")
    parser.add_argument("--sign", type=_key, metavar="KEY", help="also write FILE.deb.sig, with this Ed25519 key (PEM)")


def _key(path: str) -> Ed25519PrivateKey:
    try:
        key = load_pem_private_key(Path(path).read_bytes(), None)
    except (OSError, ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise argparse.ArgumentTypeError(f"{path} is no private key in PEM without a passphrase: {error}") from error
    if not isinstance(key, Ed25519PrivateKey):
        raise argparse.ArgumentTypeError("the key is not Ed25519; make one: openssl genpkey -algorithm ed25519")
    return key


def sign(package: Path, key: Ed25519PrivateKey | None) -> None:
    """Writes FILE.sha256, and with a key FILE.sig, for `fairway upgrade`."""
    sha256 = digest(package)
    Path(f"{package}.sha256").write_text(f"{sha256}  {package.name}\n")
    Path(f"{package}.sig").unlink(missing_ok=True)
    if key is not None:
        Path(f"{package}.sig").write_bytes(key.sign(signed_text(sha256)))


if __name__ == "__main__":
    main()
