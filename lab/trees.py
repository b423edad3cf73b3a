"""Builds Debian root file systems ("trees") for the hosts of a lab, which is a test cluster on one machine.

Each is a folder with real packages installed: Fairway's dependencies, and programs such as Docker and ufw that may run
beside it. The Python dependencies are both installed (for hosts that run this source tree) and kept as wheels (for
`install.sh`, since a lab host has no network outside the lab). A tree is built once and never changed, because hosts
write to overlay layers above it.
"""

from __future__ import annotations

import fcntl
import hashlib
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from lab.layout import CACHE, LabError

RELEASES = {"12": "bookworm", "13": "trixie", "testing": "testing"}
SOURCE = Path(__file__).parent.parent
PROGRAMS = "/opt/lab/bin"  # where a lab host finds the launchers of this checkout's programs
WHEELS = "/opt/lab/wheels"
_BUILD_TIMEOUT_SECONDS = 1800
_PACKAGES = (
    # What install.sh needs.
    "ca-certificates",
    "containerd",
    "crun",
    "iproute2",
    "nftables",
    "python3",
    "python3-venv",
    "runc",
    "sqlite3",
    "tini",
    "util-linux",
    "wireguard-go",
    "btrfs-progs",
    "e2fsprogs",
    "xfsprogs",
    "restic",
    "tzdata",
    # What the lab and the tests need.
    "busybox-static",
    "curl",
    "iptables",
    "procps",
    "dbus",
    "docker-cli",
    "docker.io",
    "firewalld",
    "openssh-client",
    "openssh-server",
    "ufw",
    "unbound",
    "passwd",
    "sudo",
    "systemd",
)
# Package scripts run without a network, so that installing them cannot affect the machine.
_INSTALL_SCRIPT = r"""
set -euo pipefail
release=$1 tree=$2 mirror=$3; shift 3
export DEBIAN_FRONTEND=noninteractive LC_ALL=C PATH=/usr/sbin:/usr/bin:/sbin:/bin
rm -rf "$tree"
# Proxies and checks of dates as the machine's apt has them.
settings=$(apt-config dump | grep -E '^Acquire::(https?::|Check-)' || true)
mmdebstrap --quiet --mode=root --variant=apt --format=directory --aptopt="$settings" "$release" "$tree" "$mirror"
cp -L /etc/resolv.conf "$tree/etc/resolv.conf"
echo '127.0.0.1 localhost' >"$tree/etc/hosts"
echo force-unsafe-io >"$tree/etc/dpkg/dpkg.cfg.d/unsafe-io"
printf '#!/bin/sh\nexit 101\n' >"$tree/usr/sbin/policy-rc.d"
chmod +x "$tree/usr/sbin/policy-rc.d"
mount --rbind /dev "$tree/dev"
mount -t proc proc "$tree/proc"
chroot "$tree" apt-get -q update
packages=()
for package in "$@"; do # docker-cli is a part of docker.io in Debian 12
    ! chroot "$tree" apt-cache show "$package" >/dev/null 2>&1 || packages+=("$package")
done
install=(chroot "$tree" apt-get -q install -y --no-install-recommends)
"${install[@]}" --download-only "${packages[@]}"
unshare --net "${install[@]}" --no-download "${packages[@]}"
if [[ $release = testing && ! -e /sys/fs/cgroup/cgroup.controllers ]]; then # its own systemd needs cgroup v2
    echo "deb $mirror trixie main" >"$tree/etc/apt/sources.list.d/trixie.list"
    chroot "$tree" apt-get -q update
    older=(--allow-downgrades {systemd,systemd-sysv,libpam-systemd,libsystemd0,libsystemd-shared}/trixie)
    "${install[@]}" --download-only "${older[@]}"
    unshare --net "${install[@]}" --no-download "${older[@]}"
    rm "$tree/etc/apt/sources.list.d/trixie.list"
fi
chroot "$tree" apt-get -q clean
chroot "$tree" apt-get -q install -y --reinstall --download-only containerd # to replace it on a running host
if [ "$release" = testing ]; then # for hosts that stand in for Ubuntu
    mkdir -p "$tree/opt/ubuntu/partial"
    "${install[@]}" --download-only --reinstall -o Dir::Cache::Archives=/opt/ubuntu \
        needrestart rust-coreutils libssl3t64
fi
mkdir -p "$tree/opt/lab"
"""
_PYTHON_PACKAGES_SCRIPT = r"""
set -euo pipefail
tree=$1 python=$2 version=$3
for lock in build requirements; do # by the machine's pip, as it is set up here
    "$python" -m pip download --quiet --python-version "$version" --no-deps --require-hashes --only-binary :all: \
        --no-binary pysyncobj --no-build-isolation -d "$tree/opt/lab/wheels" -r "$tree/opt/lab/$lock.lock"
done
unshare --net chroot "$tree" bash -euo pipefail -c '
    cd /opt/lab
    python3 -m venv .
    export PIP_NO_INDEX=1 PIP_FIND_LINKS=/opt/lab/wheels PIP_ROOT_USER_ACTION=ignore PIP_NO_CACHE_DIR=1
    bin/pip install --quiet -r build.lock
    bin/pip install --quiet --no-build-isolation -r requirements.lock'
"""
_VERSION_MARKER = re.compile(r" ; python_full_version (<|>=) '3\.(\d+)'")
_LAUNCHER = """#!/opt/lab/bin/python
import sys
from {module}.main import main
sys.exit(main())
"""


def tree(release: str, progress: Callable[[str], None]) -> Path:
    """Returns the root file system for a key of RELEASES, building it unless cached."""
    if release not in RELEASES:
        raise LabError(f"there is no tree of Debian {release!r}; there are: {', '.join(RELEASES)}")
    folder = CACHE / "trees" / f"{release}-{_cache_key()}"
    folder.parent.mkdir(parents=True, exist_ok=True)
    if folder.exists():
        return folder
    if not _lock_files():
        raise LabError(f"hosts with packages of their own need Fairway's source tree; {SOURCE} is none")
    if shutil.which("mmdebstrap") is None:
        raise LabError("hosts with packages of their own need mmdebstrap: apt-get install mmdebstrap")
    with (folder.parent / f"{release}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            progress(f"installing Debian {release} for the hosts in {folder}; this takes a few minutes, once")
            for old in folder.parent.glob(f"{release}-*"):
                shutil.rmtree(old)
            _build(release, folder)
    return folder


def machine_release() -> str:
    """Returns the key in RELEASES for this machine's system, or "12" if there is none."""
    text = Path("/etc/os-release").read_text()
    return next((key for key, name in RELEASES.items() if f"VERSION_CODENAME={name}" in text), "12")


def _build(release: str, folder: Path) -> None:
    staging = folder.with_name(f"{folder.name}.new")
    log = folder.with_name(f"{release}.log")
    log.unlink(missing_ok=True)
    if not (staging / "opt/lab").exists():
        run_script(log, _INSTALL_SCRIPT, RELEASES[release], str(staging), debian_mirror(), *_PACKAGES)
    minor = int(next(staging.glob("usr/lib/python3.*")).name.partition(".")[2])
    for lock in _lock_files():
        (staging / "opt/lab" / lock.name).write_text(filter_lock_file(lock.read_text(), minor))
    run_script(log, _PYTHON_PACKAGES_SCRIPT, str(staging), sys.executable, f"3.{minor}")
    for name, module in (
        ("fairway", "cli"),
        ("fairwayd", "daemon"),
        ("fairway-upgrade-host", "daemon.upgrade"),
    ):
        program = staging / PROGRAMS.lstrip("/") / name
        program.write_text(_LAUNCHER.format(module=module))
        program.chmod(0o755)
    for packages in staging.glob("opt/lab/lib/python3*/site-packages"):
        (packages / "source.pth").write_text(f"{SOURCE}\n")
    staging.rename(folder)


def _lock_files() -> list[Path]:
    return sorted((SOURCE / "packaging").glob("*.lock"))


def filter_lock_file(lock: str, minor: int) -> str:
    """Filters a lock file for Python 3.`minor`, since pip would evaluate markers for its own version."""
    entries = []
    for entry in re.split(r"\n(?=\w)", lock):
        marker = _VERSION_MARKER.search(entry)
        if marker is None or (minor < int(marker[2])) == (marker[1] == "<"):
            entries.append(_VERSION_MARKER.sub("", entry))
    return "\n".join(entries)


def run_script(log: Path, script: str, *arguments: str) -> None:
    """Runs a bash script in a mount namespace of its own, and appends its output to `log`. Raises LabError."""
    with log.open("ab") as output:
        try:
            result = subprocess.run(
                ["unshare", "--mount", "bash", "-c", script, "bash", *arguments],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                timeout=_BUILD_TIMEOUT_SECONDS,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise LabError(f"hosts' packages took longer than {_BUILD_TIMEOUT_SECONDS} s; see {log}") from None
    if result.returncode != 0:
        log_tail = " ".join(log.read_text(errors="replace").splitlines()[-3:])
        raise LabError(f"the hosts' packages could not be installed; {log} ends with: {log_tail}")


def debian_mirror() -> str:
    """Returns the mirror that this machine's apt uses, or else Debian's default."""
    listing = subprocess.run(
        ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Created-By: Packages"],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    mirrors = [line for line in listing.stdout.splitlines() if line.rstrip("/").endswith("/debian")]
    return mirrors[0] if mirrors else "http://deb.debian.org/debian"


def _cache_key() -> str:
    """Returns a cache key that covers all inputs of a root file system."""
    parts = [_INSTALL_SCRIPT, _PYTHON_PACKAGES_SCRIPT, _LAUNCHER, *_PACKAGES, str(SOURCE)]
    parts += [path.read_text() for path in _lock_files()]
    return hashlib.sha256("\n".join(parts).encode()).hexdigest()[:12]
