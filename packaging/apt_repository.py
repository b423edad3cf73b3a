"""Builds a signed apt repository as a folder of static files."""

from __future__ import annotations

import contextlib
import email
import email.utils
import gzip
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from building import digest, run

from proto.rules.apt_repository import COMPONENT, KEY_FILE, SUITE


@dataclass(frozen=True)
class Signer:
    """Runs GnuPG with a private keyring."""

    home: Path

    def gpg(self, *arguments: str | Path) -> str:
        unattended = ("--batch", "--yes", "--quiet", "--pinentry-mode=loopback", "--passphrase=")
        return run("gpg", "--homedir", self.home, *unattended, "--armor", "--digest-algo=SHA512", *arguments)

    def sign(self, path: Path, signature: Path, *, inline: bool = False) -> None:
        self.gpg("--output", signature, "--clearsign" if inline else "--detach-sign", path)


@contextlib.contextmanager
def signer(key: Path, *, create: bool) -> Iterator[Signer]:
    """Yields a signer for the OpenPGP secret key in `key`. Raises ValueError at once if it cannot sign."""
    with tempfile.TemporaryDirectory(prefix="gpg-") as home:
        new_signer = Signer(Path(home))
        try:
            if create:
                new_signer.gpg("--quick-generate-key", "Fairway releases", "ed25519", "sign", "never")
                secret = new_signer.gpg("--export-secret-keys")
                key.parent.mkdir(parents=True, exist_ok=True)
                with os.fdopen(os.open(key, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
                    file.write(secret)
            try:
                new_signer.gpg("--import", key)
                new_signer.sign(Path(os.devnull), new_signer.home / "trial")
            except subprocess.CalledProcessError:
                raise ValueError(f"{key} is not an OpenPGP secret key that signs without a passphrase") from None
            yield new_signer
        finally:
            run("gpgconf", "--homedir", home, "--kill", "all")


def publish(folder: Path, package: Path, signing: Signer) -> None:
    """Adds the package to those in the folder, which may be of other versions and architectures."""
    pool = folder / "pool"
    suite = folder / "dists" / SUITE
    pool.mkdir(parents=True, exist_ok=True)
    shutil.copy(package, pool)
    entries: dict[str, list[str]] = {}
    for path in sorted(pool.glob("*.deb")):
        control = run("dpkg-deb", "--field", path).rstrip("\n")
        entry = f"{control}\nFilename: pool/{path.name}\nSize: {path.stat().st_size}\nSHA256: {digest(path)}\n"
        entries.setdefault(email.message_from_string(control)["Architecture"], []).append(entry)
    shutil.rmtree(suite, ignore_errors=True)
    for architecture, package_entries in entries.items():
        index = suite / COMPONENT / f"binary-{architecture}"
        text = "\n".join(package_entries).encode()
        index.mkdir(parents=True)
        (index / "Packages").write_bytes(text)
        (index / "Packages.gz").write_bytes(gzip.compress(text, mtime=0))
    indexes = sorted(suite.rglob("Packages*"))
    lines = [
        *("Origin: Fairway", "Label: Fairway", f"Suite: {SUITE}", f"Codename: {SUITE}", f"Components: {COMPONENT}"),
        f"Architectures: {' '.join(sorted(entries))}",
        f"Date: {email.utils.formatdate(usegmt=True)}",
        "SHA256:",
        *(f" {digest(path)} {path.stat().st_size} {path.relative_to(suite)}" for path in indexes),
    ]
    (suite / "Release").write_text("\n".join(lines) + "\n")
    signing.sign(suite / "Release", suite / "InRelease", inline=True)
    signing.sign(suite / "Release", suite / "Release.gpg")
    (folder / KEY_FILE).write_text(signing.gpg("--export"))
