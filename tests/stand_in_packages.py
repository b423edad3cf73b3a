"""Builds small Debian packages, and apt sources in local folders that offer them as security updates."""

from __future__ import annotations

import email.utils
import hashlib
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path

SECONDS_MAX = 120


class Repository:
    """Is a flat apt repository in `folder`. Its suite is that of Debian's security archive."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        folder.mkdir(parents=True)
        self._publish()

    def add(
        self, name: str, version: str, files: Mapping[str, str | Path] | None = None, postinst: str = "", **fields: str
    ) -> Path:
        """Offers a package. `files` has texts or originals by path; those below etc/ are configuration files."""
        control = {"Package": name, "Version": version, "Architecture": "all", "Maintainer": "x <x@localhost>"}
        control |= {key.capitalize(): value for key, value in fields.items()} | {"Description": "stand-in"}
        texts = dict(files or {})
        texts["DEBIAN/conffiles"] = "".join(f"/{path}\n" for path in texts if path.startswith("etc/"))
        texts["DEBIAN/control"] = "".join(f"{key}: {value}\n" for key, value in control.items())
        texts["DEBIAN/postinst"] = f"#!/bin/sh -e\n{postinst}\n"
        with tempfile.TemporaryDirectory() as work:
            for path, text in texts.items():
                Path(work, path).parent.mkdir(parents=True, exist_ok=True)
                Path(work, path).write_bytes(text.read_bytes() if isinstance(text, Path) else text.encode())
            Path(work, "DEBIAN/postinst").chmod(0o755)
            return self.add_tree(Path(work), f"{name}_{version}")

    def add_tree(self, tree: Path, stem: str) -> Path:
        """Offers the package that `tree` holds unpacked, and returns its file."""
        package = self.folder / f"{stem}.deb"
        tree.chmod(0o755)
        _output("dpkg-deb", "--root-owner-group", "-Znone", "--build", tree, package)
        self._publish()
        return package

    def _publish(self) -> None:
        index = b"".join(map(_entry, sorted(self.folder.glob("*.deb"))))
        (self.folder / "Packages").write_bytes(index)
        (self.folder / "Release").write_text(
            f"Label: Stand-in\nSuite: stable-security\nDate: {email.utils.formatdate(0, usegmt=True)}\n"
            f"SHA256:\n {hashlib.sha256(index).hexdigest()} {len(index)} Packages\n"
        )


def source_line(folder: Path | str) -> str:
    """Returns the line of sources.list for a repository. With `copy:`, apt fetches it as it would a remote one."""
    return f"deb [trusted=yes] copy:{folder} ./\n"


def _entry(package: Path) -> bytes:
    data = package.read_bytes()
    place = f"Filename: ./{package.name}\nSize: {len(data)}\nSHA256: {hashlib.sha256(data).hexdigest()}\n\n"
    return _output("dpkg-deb", "--field", package) + place.encode()


def _output(*argv: str | Path) -> bytes:
    return subprocess.check_output(argv, timeout=SECONDS_MAX)
