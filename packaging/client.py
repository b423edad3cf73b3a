"""Builds the wheel `fairway_client`, the command line without the daemon (`./run package --client`)."""

from __future__ import annotations

import argparse
import configparser
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from building import SOURCE, build_full_wheel, report_step, settings, wheel_of

PACKAGE = "fairway_client"
FOLDERS = ("cli", "connection", "spec", "proto", "web", "docs")
LEFT_OUT = ("__pycache__", "node_modules", "src", "tools", "package*.json", "tsconfig*.json", "*.pyi", "development")
LIBRARIES = ("grpcio", "protobuf", "cryptography", "ruamel.yaml", "trio", "hypercorn")  # versions come from setup.cfg
# RE2 has no wheel for musl, and environment markers cannot tell musl from glibc. So on Linux it is an optional extra.
RE2 = "google-re2"


def main() -> None:
    parser = argparse.ArgumentParser(prog="./run package --client", description="Build the client's wheel.")
    parser.add_argument("--output", type=Path, default=SOURCE / "dist", metavar="FOLDER", help="default: dist")
    output = parser.parse_args().output
    try:
        with tempfile.TemporaryDirectory(prefix="fairway-client-") as work:
            wheel = build_wheel(Path(work, "client"), build_full_wheel(Path(work)))
            output.mkdir(parents=True, exist_ok=True)
            sys.stdout.write(f"{shutil.copy(wheel, output)}\n")
    except (OSError, subprocess.SubprocessError) as error:
        sys.exit(f"./run package --client: {error}")


def build_wheel(work: Path, full_wheel: Path) -> Path:
    """Builds the client's wheel.

    As in the full wheel, the source folders are nested inside the top-level package. That package also contains the
    full wheel itself, which `fairway init` and `fairway upgrade` install on hosts.
    """
    report_step("building the wheel of the client")
    ignore = shutil.ignore_patterns(*LEFT_OUT)
    shutil.copytree(SOURCE / "fairway", work / PACKAGE, ignore=ignore)
    for folder in FOLDERS:
        shutil.copytree(SOURCE / folder, work / PACKAGE / folder, ignore=ignore)
    shutil.copy(full_wheel, work / PACKAGE)
    for name in ("README.md", "LICENSE", "pyproject.toml"):
        shutil.copy(SOURCE / name, work)
    with (work / "setup.cfg").open("w") as file:
        _settings().write(file)
    return wheel_of(work, work)


def _settings() -> configparser.ConfigParser:
    full_settings = settings()
    client_settings = configparser.ConfigParser()
    requirements = full_settings["options"]["install_requires"].splitlines()
    re2 = next(line for line in requirements if _requirement_name(line) == RE2)
    client_settings["metadata"] = {
        **full_settings["metadata"],
        "name": PACKAGE.replace("_", "-"),
        "description": "The command line of Fairway, a container orchestrator",
        "classifiers": full_settings["metadata"]["classifiers"].replace("POSIX :: Linux", "OS Independent"),
    }
    platform_requirements = [f'{re2} and sys_platform != "linux"', 'tzdata; sys_platform != "darwin"']
    client_settings["options"] = {
        "python_requires": full_settings["options"]["python_requires"],
        "packages": PACKAGE,
        "install_requires": "\n".join(
            ["", *(line for line in requirements if _requirement_name(line) in LIBRARIES), *platform_requirements]
        ),
    }
    client_settings["options.extras_require"] = {"re2": re2.partition(";")[0]}
    client_settings["options.package_data"] = {PACKAGE: "**"}
    client_settings["options.entry_points"] = {"console_scripts": f"\nfairway = {PACKAGE}.launch:fairway"}
    return client_settings


def _requirement_name(requirement: str) -> str:
    return re.split(r"[\s<>=;]", requirement)[0]


if __name__ == "__main__":
    main()
