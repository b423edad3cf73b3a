"""Guests with a kernel of their own: their Debian trees, which are made once and cached, their disks, and their run."""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import re
import shutil
import subprocess
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

from lab.layout import CACHE
from lab.trees import RELEASES, debian_mirror, run_script

FOLDER = CACHE / "guests"
# Scripts of packages must not change the machine. Debian 13's procps applies the tree's sysctl.d to the running
# kernel unless `container` is set, so they also get a read-only /proc, no /sys and no network.
_IN_TREE = r"""
set -euo pipefail
export DEBIAN_FRONTEND=noninteractive LC_ALL=C PATH=/usr/sbin:/usr/bin:/sbin:/bin
in_tree() {
    container=chroot unshare --mount --net --ipc --uts --pid --fork --kill-child \
        sh -ec 'mount -t proc -o ro proc "$0/proc"; exec chroot "$0" "$@"' "$tree" "$@"
}
"""
_INSTALL = r"""
release=$1 tree=$2 mirror=$3; shift 3
settings=$(apt-config dump | grep -E '^Acquire::(https?::|Check-)' || true)
mmdebstrap --quiet --mode=root --variant=apt --format=directory --aptopt="$settings" --dpkgopt=force-unsafe-io \
    "$release" "$tree" "$mirror"
cp -L /etc/resolv.conf "$tree/etc/resolv.conf"
printf '#!/bin/sh\nexit 101\n' >"$tree/usr/sbin/policy-rc.d"
chmod +x "$tree/usr/sbin/policy-rc.d"
chroot "$tree" apt-get -q update
chroot "$tree" apt-get -q install -y --no-install-recommends --download-only "$@"
in_tree apt-get -q install -y --no-install-recommends --no-download "$@"
chroot "$tree" apt-get -q clean
: >"$tree/etc/resolv.conf"
echo guest >"$tree/etc/hostname"
echo '127.0.0.1 localhost guest' >"$tree/etc/hosts"
"""
_DISK = r"""
lower=$1 folder=$2 tree=$2/root
mkdir "$tree" "$folder/upper" "$folder/work"
mount -t overlay -o "lowerdir=$lower,upperdir=$folder/upper,workdir=$folder/work" overlay "$tree"
install "$folder/script" "$tree/script"
eval "$3"
mkfs.ext4 -q -O ^has_journal -d "$tree" "$folder/disk" 8G
"""
_PASSED = "guest: passed"
VERSIONS = """
echo "guest: kernel $(uname -r)"
echo "guest: containerd $(containerd --version)"
echo "guest: runc $(runc --version)"
echo "guest: python $(python3 -V)"
"""


def tree(name: str, release: str, packages: Sequence[str]) -> Path:
    """The folder with these packages of a release of Debian. Guests must not write to it. Raises LabError."""
    key = hashlib.sha256("\n".join([_IN_TREE, _INSTALL, release, *packages]).encode()).hexdigest()[:12]
    folder = FOLDER / f"{name}-{key}"
    FOLDER.mkdir(parents=True, exist_ok=True)
    with (FOLDER / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            print(f"installing Debian {release} for the guest in {folder}; this takes a few minutes, once", flush=True)
            for old in FOLDER.glob(f"{name}-*"):
                shutil.rmtree(old)
            fresh, log = folder.with_suffix(".new"), FOLDER / f"{name}.log"
            log.unlink(missing_ok=True)
            run_script(log, _IN_TREE + _INSTALL, RELEASES[release], str(fresh), debian_mirror(), *packages)
            fresh.rename(folder)
    return folder


def disk(root: Path, folder: Path, script: str, preparation: str = "") -> Path:
    """An ext4 image in `folder` of the tree `root`, with a program /script that runs `script` in bash and then turns
    the guest off. `preparation` runs here first; it may change "$tree" and call in_tree. Raises LabError."""
    (folder / "script").write_text(
        f"#!/bin/bash\nexport PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root\n(\nset -euo pipefail\n{script}\n)\n"
        f"[ $? != 0 ] || echo '{_PASSED}'\nsleep 1\necho o >/proc/sysrq-trigger\nsleep 60\n"
    )
    run_script(folder / "disk.log", _IN_TREE + _DISK, str(root), str(folder), preparation)
    return folder / "disk"


def boot(commands: Sequence[Sequence[str | Path]], seconds_max: int) -> dict[str, str]:
    """Runs guests without a network and prints their consoles. Each script must pass, and the first that fails ends
    them all. Returns the versions that the first script printed with VERSIONS."""
    # In a process namespace, whatever a guest starts ends with it. The guest in turn ends with this process.
    alone = ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--pid", "--fork", "--kill-child"]
    alone += ["timeout", "--signal=KILL", str(seconds_max)]
    options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "text": True, "errors": "replace"}
    with ThreadPoolExecutor(len(commands)) as pool, contextlib.ExitStack() as stack:
        consoles = []
        for number, command in enumerate(commands, 1):
            guest = stack.enter_context(subprocess.Popen([*alone, *command], **options))
            stack.callback(guest.kill)
            consoles.append(pool.submit(_print_console, guest.stdout, f"{number}| " if len(commands) > 1 else ""))
        for console in as_completed(consoles):
            assert _PASSED in console.result(), f"a guest failed, or took over {seconds_max} s; its output is above"
    found = (re.search(r"guest: (\w+) .*?(\d+\.\d+[.\d]*)", line) for line in consoles[0].result())
    versions = {each[1]: each[2] for each in found if each}
    return versions | {"runtime": f"runc {versions['runc']}"}


def _print_console(console: Iterable[str], prefix: str) -> list[str]:
    lines = []
    for line in console:
        print(prefix + line, end="", flush=True)
        lines.append(line.strip())
    return lines
