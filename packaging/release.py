"""Builds all files of a release (`./run release`)."""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import apt_repository
import client
import deb
import libraries
from building import build_full_wheel, digest, report_step, settings

KEY_DEFAULT = "~/.config/fairway-release/key.asc"


def main() -> None:
    description = "Build the Debian package, both wheels, an SBOM, checksums and a signed apt repository."
    parser = argparse.ArgumentParser(prog="./run release", description=description)
    deb.add_options(parser)
    key_help = f"OpenPGP secret key that signs the repository and the checksums (default: {KEY_DEFAULT}, made once)"
    parser.add_argument("--key", type=Path, metavar="FILE", help=key_help)
    arguments = parser.parse_args()
    key = arguments.key or Path(KEY_DEFAULT).expanduser()
    create = arguments.key is None and not key.exists()
    report_step(
        f"making the signing key {key}; keep it, since hosts will trust only this key" if create else f"key: {key}"
    )
    os.umask(0o022)
    try:
        with (
            apt_repository.signer(key, create=create) as signer,
            tempfile.TemporaryDirectory(prefix="fairway-release-") as work,
        ):
            artifacts = _build(Path(work), arguments, signer)
    except (OSError, ValueError, subprocess.SubprocessError) as error:
        sys.exit(f"./run release: {error}")
    sys.stdout.writelines(f"{path}\n" for path in artifacts)


def _build(work: Path, arguments: argparse.Namespace, signer: apt_repository.Signer) -> list[Path]:
    output: Path = arguments.output
    output.mkdir(parents=True, exist_ok=True)
    version = settings()["metadata"]["version"]
    full_wheel = build_full_wheel(work)
    package = deb.build(work, full_wheel, output)
    wheels = [
        Path(shutil.copy(wheel, output)) for wheel in (full_wheel, client.build_wheel(work / "client", full_wheel))
    ]
    for artifact in (package, wheels[0]):
        deb.sign(artifact, arguments.sign)
    report_step("writing the SBOM and the checksums")
    sbom = package.with_suffix(".cdx.json")
    sums = output / "SHA256SUMS"
    sbom.write_text(json.dumps(libraries.sbom(libraries.Wheels().libraries(), version, package), indent=2) + "\n")
    files = [package, *wheels, sbom]
    sums.write_text("".join(f"{digest(path)}  {path.name}\n" for path in files))
    signer.sign(sums, sums.with_suffix(".asc"))
    report_step("writing the apt repository")
    apt_repository.publish(output / "apt", package, signer)
    return [*files, sums, sums.with_suffix(".asc"), output / "apt"]


if __name__ == "__main__":
    main()
