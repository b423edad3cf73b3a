"""Extracts programs and their libraries from Debian packages without installing them."""

from __future__ import annotations

import fcntl
import hashlib
import platform
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from lab.layout import CACHE, LabError
from lab.oci_archive import RootFilesystem

_DOWNLOAD_TIMEOUT_SECONDS = 300
_UPDATE_TIMEOUT_SECONDS = 300
_LIST_TIMEOUT_SECONDS = 60


def unpack_packages(name: str, packages: Sequence[str], with_libraries: bool = True, suite: str = "") -> Path:
    """Returns a folder with the files of `packages` and, optionally, the libraries they depend on.

    The folder is kept in CACHE, and concurrent calls are safe. `suite` selects another Debian release.
    """
    key = hashlib.sha256(f"{sorted(packages)} {with_libraries}{suite}".encode()).hexdigest()[:12]
    folder = CACHE / "packages" / f"{name}-{key}"
    folder.parent.mkdir(parents=True, exist_ok=True)
    with (folder.parent / f"{folder.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if (folder / ".complete").exists():
            return folder
        shutil.rmtree(folder, ignore_errors=True)
        downloads = folder / ".downloads"
        downloads.mkdir(parents=True)
        to_download = list(packages)
        options = _fetch_lists(suite, downloads) if suite else []
        if not suite:
            _make_lists_current(to_download)
        if with_libraries:
            to_download += [package for package in _dependencies(packages, options) if package not in to_download]
        _run(["apt-get", "-q", *options, "-o", "APT::Sandbox::User=root", "download", *to_download], downloads)
        for archive in sorted(downloads.glob("*.deb")):
            _run(["dpkg-deb", "-x", str(archive), str(folder)], downloads)
        shutil.rmtree(downloads)
        (folder / ".complete").touch()
    return folder


def _run(argv: list[str], folder: Path) -> str:
    try:
        result = subprocess.run(
            argv, cwd=folder, capture_output=True, text=True, timeout=_DOWNLOAD_TIMEOUT_SECONDS, check=False
        )
    except subprocess.TimeoutExpired:
        raise LabError(f"`{' '.join(argv[:6])} ...` took longer than {_DOWNLOAD_TIMEOUT_SECONDS} s") from None
    if result.returncode != 0:
        raise LabError(f"`{' '.join(argv[:6])} ...` failed: {result.stderr.strip()[-800:]}")
    return result.stdout


def _make_lists_current(packages: Sequence[str]) -> None:
    """Runs `apt-get update` if apt does not know the packages."""
    result = subprocess.run(
        ["apt-cache", "show", "--no-all-versions", *packages],
        capture_output=True,
        timeout=_LIST_TIMEOUT_SECONDS,
        check=False,
    )
    if result.returncode != 0:
        subprocess.run(["apt-get", "-q", "update"], capture_output=True, timeout=_UPDATE_TIMEOUT_SECONDS, check=False)


def _fetch_lists(suite: str, folder: Path) -> list[str]:
    """Fetches a release's package lists from the machine's mirror, and returns the options with which apt uses them."""
    _make_lists_current(["hello"])  # `apt-get indextargets` shows mirrors only once package lists exist
    codename = platform.freedesktop_os_release().get("VERSION_CODENAME", "")
    mirrors = _run(["apt-get", "indextargets", "--format", "$(REPO_URI)", f"Codename: {codename}"], folder).split()
    if not mirrors:
        raise LabError(f"apt knows no mirror of Debian, which is needed for the packages of {suite}")
    (folder / "sources.list").write_text(f"deb {mirrors[0]} {suite} main\n")
    (folder / "lists/partial").mkdir(parents=True)
    settings = (
        *(f"Dir::Etc::sourcelist={folder}/sources.list", "Dir::Etc::sourceparts=/dev/null", f"Dir::Cache={folder}"),
        *(f"Dir::State::lists={folder}/lists", "Dir::State::status=/dev/null", "APT::Sandbox::User=root"),
    )
    options = [argument for setting in settings for argument in ("-o", setting)]
    _run(["apt-get", "-q", *options, "update"], folder)
    return options


def _dependencies(packages: Sequence[str], options: Sequence[str]) -> list[str]:
    """Returns the library packages that `packages` depend on, directly or indirectly."""
    excluded = ["recommends", "suggests", "conflicts", "breaks", "replaces", "enhances"]
    listing = _run(
        ["apt-cache", *options, "depends", "--recurse", *[f"--no-{kind}" for kind in excluded], *packages], CACHE
    )
    package_lines = [line for line in listing.splitlines() if line and line[0] not in " |<"]
    names = [name.partition(":")[0] for name in package_lines]
    return sorted({name for name in names if name.startswith(("lib", "lua-")) and "perl" not in name})


def add_program(root: RootFilesystem, program: Path, target: str, tree: Path = Path("/")) -> None:
    """Adds a program, and the shared libraries that the dynamic linker would give it, to `root`.

    The libraries come from `tree`, a folder of unpacked packages, which defaults to the machine's root.
    """
    source = _resolve(tree, program)
    root.add_file(target, source)
    for library in shared_libraries(source, tree):
        name = f"usr/lib/{library.name}"
        if library.name.startswith("ld-linux"):
            root.add_file(f"lib64/{library.name}", library.resolve())
        elif name not in root.files:
            root.add_file(name, library.resolve())


def _resolve(tree: Path, path: Path) -> Path:
    """Follows symlinks, treating `tree` as the root."""
    for _ in range(10):
        if not path.is_symlink():
            return path
        target = path.readlink()
        path = tree / str(target).lstrip("/") if target.is_absolute() else path.parent / target
    raise LabError(f"{path} is a circle of links")


def library_folders(tree: Path) -> list[Path]:
    """Returns the Debian library folders that exist in `tree`."""
    candidates = [
        *tree.glob("usr/lib/*-linux-gnu*"),
        *tree.glob("lib/*-linux-gnu*"),
        *tree.glob("usr/lib/*-linux-gnu*/ceph"),  # the absolute RUNPATH of librbd, which fio loads
        tree / "usr/lib",
        tree / "lib",
    ]
    return [folder for folder in candidates if folder.is_dir()]


def shared_libraries(program: Path, tree: Path) -> list[Path]:
    """Returns the dynamic linker and the libraries it loads for `program`, or [] for a static program."""
    with program.open("rb") as file:
        is_dynamic = b"/ld-linux" in file.read(4096)  # the PT_INTERP segment of a dynamic program (elf(5))
    if not is_dynamic and ".so" not in program.name:
        return []
    linkers = [path for folder in library_folders(tree) for path in folder.glob("ld-linux*.so*")]
    linkers += list(tree.glob("lib64/ld-linux*.so*")) or list(Path("/").glob("lib64/ld-linux*.so*"))
    if not linkers:
        raise LabError(f"no dynamic linker is in {tree} or /lib64; is libc6 installed?")
    linker = next((path for path in linkers if path.exists()), linkers[0])
    search = ":".join(str(folder) for folder in library_folders(tree))
    result = subprocess.run(
        [str(linker), "--library-path", search, "--list", str(program)],
        capture_output=True,
        text=True,
        timeout=_LIST_TIMEOUT_SECONDS,
        check=False,
    )
    if result.returncode != 0:
        raise LabError(f"libraries of {program} could not be found: {(result.stderr or result.stdout).strip()}")
    libraries = [linker]
    for line in result.stdout.splitlines():
        name, arrow, rest = line.strip().partition(" => ")
        if arrow and rest.startswith("/") and not Path(name).name.startswith("ld-linux"):
            libraries.append(Path(rest.split(" (")[0]))
        elif arrow and rest.startswith("not found"):
            raise LabError(f"{program} needs {name}, which none of the packages holds")
    return libraries
