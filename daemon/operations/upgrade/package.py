"""Checks a package (packaging/deb.py) and puts its build beside the others. Everything here raises NotUpgraded.

A build is the folder with one version of Fairway and its dependencies. A host keeps several in its versions folder.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
import shutil
import subprocess
import tempfile
import zipfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from daemon.operations.upgrade.versions import NotUpgraded, Versions
from proto.formats.packages import BUILD_IN_PACKAGE, BUILD_SCRIPT, WHEEL_MAGIC
from proto.process import durable

DPKG_JOURNAL = Path("/var/lib/dpkg/updates")
COMMAND_S_MAX = 300.0
BUILD_S_MAX = 1500.0
CHECK_S_MAX = 60.0
WHEEL_BYTES_MAX = 256 << 20  # size when unpacked
SPARE_BYTES_MIN = 256 << 20  # space to leave free, since the Raft log is often on the same disk
STDERR_LINES_MAX = 3
_NAME = re.compile(r"[0-9][0-9A-Za-z.+~-]{0,63}")


@dataclass(frozen=True)
class Build:
    folder: Path
    feature_level: int


def run(error_prefix: str, *command: str | Path, seconds_max: float = COMMAND_S_MAX) -> str:
    """Runs the command and returns its output. `error_prefix` begins the error message if it fails."""
    try:
        process = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", timeout=seconds_max, check=False
        )
    except subprocess.TimeoutExpired:
        raise NotUpgraded(f"{error_prefix}: {command[0]} did not end within {seconds_max:g} s") from None
    except OSError as error:
        raise NotUpgraded(f"{error_prefix}: {command[0]}: {error.strerror}") from error
    if process.returncode != 0:
        stderr_tail = " ".join(line.strip() for line in process.stderr.splitlines()[-STDERR_LINES_MAX:])
        raise NotUpgraded(f"{error_prefix}: {stderr_tail or f'exit status {process.returncode}'}")
    return process.stdout.strip()


def check_digest(package: Path, sha256: str) -> None:
    with package.open("rb") as file:
        actual = hashlib.file_digest(file, "sha256").hexdigest()
    if actual != sha256:
        raise NotUpgraded(f"the package is damaged: its SHA-256 is {actual}, not {sha256}")


@contextlib.contextmanager
def debian_package(package: Path, sha256: str, versions: Versions) -> Iterator[Path]:
    """Checks the digest, and yields the file, or the package that was built from it if it is a wheel."""
    check_digest(package, sha256)
    with package.open("rb") as file:
        is_wheel = file.read(len(WHEEL_MAGIC)) == WHEEL_MAGIC
    if not is_wheel:
        yield package
        return
    work_folder = versions.work_folder
    try:
        _unzip(package, work_folder)
        run(
            "the package cannot be built",
            "nice",
            "sh",
            work_folder / BUILD_SCRIPT,
            package,
            work_folder,
            seconds_max=BUILD_S_MAX,
        )
        yield work_folder / "fairway.deb"
    finally:
        shutil.rmtree(work_folder, ignore_errors=True)


def _unzip(wheel: Path, folder: Path) -> None:
    try:
        with zipfile.ZipFile(wheel) as archive:
            size_bytes = sum(entry.file_size for entry in archive.infolist())
            if BUILD_SCRIPT not in archive.namelist() or size_bytes > WHEEL_BYTES_MAX:
                raise NotUpgraded("the wheel is not one of Fairway 0.10.0 or later")
            archive.extractall(folder)
    except zipfile.BadZipFile as error:
        raise NotUpgraded(f"the package is damaged: {error}") from error


def unpack(package: Path, versions: Versions) -> Build:
    fields = "--showformat=${Package}/${Architecture}/${Installed-Size}"
    name, architecture, size_kib = run("the package is damaged", "dpkg-deb", fields, "--show", package).split("/", 2)
    if name != "fairway" or not size_kib.isdigit():
        raise NotUpgraded(f"the package {name} is not one that Fairway's `./run package` has built")
    if architecture != (
        host_architecture := run("this host's architecture is unknown", "dpkg", "--print-architecture")
    ):
        raise NotUpgraded(f"the package is for {architecture}, and this host is {host_architecture}")
    needed_bytes = (int(size_kib) << 10) + SPARE_BYTES_MIN
    if shutil.disk_usage(versions.folder).free < needed_bytes:
        raise NotUpgraded(f"{versions.folder} needs {needed_bytes >> 20} MiB of free space")
    with tempfile.TemporaryDirectory(dir=versions.folder, prefix=".") as work_folder:
        run("the package is damaged", "dpkg-deb", "--extract", package, work_folder)
        return _install_build(Path(work_folder, BUILD_IN_PACKAGE), versions)


def copy(unpacked: Path, versions: Versions) -> Build:
    """Copies the build that dpkg has installed: dpkg may replace it at any time, and a daemon loads modules lazily."""
    build = read_build(unpacked, versions)
    if build.folder.exists():
        return build
    with tempfile.TemporaryDirectory(dir=versions.folder, prefix=".") as work_folder:
        run("the build cannot be copied", "cp", "--archive", "--reflink=auto", unpacked, Path(work_folder, "build"))
        return _install_build(Path(work_folder, "build"), versions)


def read_build(unpacked: Path, versions: Versions) -> Build:
    try:
        metadata = json.loads((unpacked / "build.json").read_text())
        if not _NAME.fullmatch(metadata["name"]):
            raise ValueError("the name is not valid")
        return Build(versions.folder.resolve() / metadata["name"], int(metadata["feature_level"]))
    except (OSError, ValueError, LookupError, TypeError) as error:
        raise NotUpgraded(f"the package is damaged: build.json: {error}") from error


def _install_build(unpacked: Path, versions: Versions) -> Build:
    """Moves the build into the versions folder. A name identifies the content, so an existing build is kept."""
    build = read_build(unpacked, versions)
    if not build.folder.exists():
        # Compile now: users other than root cannot save bytecode, so each of their commands would start slowly.
        compile_command = (unpacked / "bin/python", "-I", "-m", "compileall", "-qq", unpacked / "lib/shared")
        run("the build's Python files do not compile", "nice", *compile_command)
        run("the build cannot be written", "sync", "--file-system", unpacked)
        durable.rename(unpacked, build.folder)
    return build


def check(build: Build, daemon_arguments: list[str]) -> None:
    """Checks that the build loads on this host and accepts its settings."""
    command = (str(build.folder / "bin/fairwayd"), *daemon_arguments, "--check")
    run("the new build does not run on this host", *command, seconds_max=CHECK_S_MAX)


def known_to_dpkg() -> bool:
    return _dpkg_field("db:Status-Want") in ("install", "hold")


def dpkg_was_interrupted() -> bool:
    """Returns whether dpkg has left work unfinished, so that apt refuses to run or Fairway is half installed."""
    return _dpkg_field("db:Status-Status") != "installed" or any(DPKG_JOURNAL.glob("[0-9]*"))


def _dpkg_field(name: str) -> str:
    try:
        return run("", "dpkg-query", f"--showformat=${{{name}}}", "--show", "fairway")
    except NotUpgraded:
        return ""


def register(package: Path) -> None:
    """Has apt install the package whose build is already running.

    That updates the systemd unit, the manual, and the version that dpkg records.
    """
    os.environ |= {"DEBIAN_FRONTEND": "noninteractive", "NEEDRESTART_SUSPEND": "1"}
    with tempfile.TemporaryDirectory() as folder:
        deb_file = Path(folder, "fairway.deb")  # apt needs the .deb extension
        shutil.copyfile(package, deb_file)
        if dpkg_was_interrupted():
            # apt waits if another dpkg holds the lock, and reports whatever else is wrong.
            with contextlib.suppress(NotUpgraded):
                # Unpack first: configuring a half-installed older package would start its build.
                run("", "dpkg", "--force-confold", "--unpack", deb_file)
                run("", "dpkg", "--force-confold", "--configure", "--pending")
        options = ("--yes", "--reinstall", "--allow-downgrades", "--no-remove", "--no-install-recommends")
        settings = ("-o", "DPkg::Lock::Timeout=120", "-o", "Dpkg::Options::=--force-confold")
        run("apt did not install the package", "apt-get", *settings, "install", *options, deb_file)
