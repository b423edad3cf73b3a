"""OpenSSH's server and sudo on a host of a lab, and a machine that uses it. Nothing is installed."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from lab.debian_packages import library_folders, unpack_packages
from tests.system.cluster import ROOT, Cluster

PACKAGES = ("openssh-server", "openssh-client", "libwrap0", "libnsl2", "libtirpc3", "sudo")
PORT = 2222
USERS = {"root": 0, "sshd": 900, "anna": 2001, "bob": 2002, "nothing": 2003}  # anna has sudo; nothing has no fairway
# In a mount namespace of its own. Users may be unable to enter the folders above the source tree.
SERVER = """
mkdir -p /run/sshd /run/ssh-test/source /run/ssh-test/packages
mount --bind "$3" /run/ssh-test/source
mount --bind "$4" /run/ssh-test/packages
mount -t overlay -o "lowerdir=$1/etc:/etc" overlay /etc
mount -t overlay -o "lowerdir=$1/usr:$2/usr:/usr" overlay /usr
exec /usr/sbin/sshd -D -e -f /etc/sshd_config
"""
FILES = {
    "etc/passwd": "".join(f"{name}:*:{uid}:{uid}::/etc/home:/bin/bash\n" for name, uid in USERS.items()),
    "etc/home/.bashrc": "echo Welcome; printf 'no newline'; echo a warning >&2\n",
    "etc/pam.d/sudo": "".join(f"{step} required pam_permit.so\n" for step in ("auth", "account", "session")),
    "etc/sudoers": """Defaults !fqdn, !mail_no_user, use_pty, secure_path=/usr/local/bin:/usr/bin
anna ALL=(root) NOPASSWD: /usr/local/bin/fairway context dial-stdio
""",
    "etc/sshd_config": f"""Port {PORT}
HostKey /etc/host_key
AuthorizedKeysFile /etc/authorized_keys
PasswordAuthentication no
StrictModes no
Banner /etc/home/.bashrc
Match User nothing
    SetEnv PATH=/nowhere
""",
    "usr/local/bin/fairwayd": "",  # `init` looks for it
    "usr/local/bin/fairway": """#!/bin/sh
cd /run/ssh-test/source && PYTHONPATH=/run/ssh-test/packages exec /usr/bin/python3 -B -m cli.main "$@"
""",
}
# The entry `prod` is set up for interactive logins, as people have them, and turns connection sharing off.
CLIENT_CONFIG = """Host prod
    HostName {address}
    Port {port}
    User anna
    RequestTTY force
    RemoteCommand tmux attach
    ControlPath none
Host shared
    HostName {address}
    Port {port}
    User root
    ControlMaster auto
    ControlPath {folder}/mux
    ControlPersist 60
Host stranger
    HostName {address}
    Port {port}
    HostKeyAlias stranger
Host *
    IdentityFile {folder}/key
    IdentitiesOnly yes
    UserKnownHostsFile {folder}/known_hosts
    StrictHostKeyChecking yes
"""


class Laptop:
    """Runs the command line in the client's namespace, with its own contexts and ssh configuration."""

    def __init__(self, cluster: Cluster, folder: Path, runtime_folder: Path | None = None) -> None:
        self.lab, self.folder, self.address = cluster.lab, folder, cluster.lab.address("host-1")
        self.environment = {name: value for name, value in os.environ.items() if name != "FAIRWAY_SOCKET"} | {
            "FAIRWAY_CONFIG": str(folder / "config"),
            "PATH": f"{folder}/bin:{os.environ['PATH']}",
            "TMPDIR": str(folder / "tmp"),
            "XDG_RUNTIME_DIR": str(runtime_folder or folder),
            "PYTHONUNBUFFERED": "1",
        }

    def url(self, user: str) -> str:
        return f"ssh://{user}@{self.address}:{PORT}"

    def fairway(self, *arguments: str, check: bool = True, **options: Any) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "cli.main", *arguments]
        return self.lab.run_in("client", command, check=check, env=self.environment, cwd=ROOT, **options)

    @contextlib.contextmanager
    def started(self, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
        """In a process group of its own, as a shell starts it."""
        command = [sys.executable, "-m", "cli.main", *arguments]
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with self.lab.popen("client", command, env=self.environment, cwd=ROOT, process_group=0, **streams) as child:
            try:
                yield child
            finally:
                child.kill()

    def logins(self) -> int:
        return (self.folder / "sshd-host-1.log").read_text().count("Accepted publickey")

    def leftovers(self) -> list[str]:
        """Temporary files, and the processes at both ends."""
        own = subprocess.run(["pgrep", "-af", f"{self.folder}/ssh_config"], capture_output=True, text=True, check=False)
        remote = self.lab.run_in("host-1", ["pgrep", "-af", "dial-stdio"], check=False)
        return [*os.listdir(self.folder / "tmp"), *own.stdout.splitlines(), *remote.stdout.splitlines()]  # noqa: PTH208


@contextlib.contextmanager
def runtime_folder(ssh: Path | str) -> Iterator[Path]:
    """Yields a short path for XDG_RUNTIME_DIR, and ends the SSH connections that commands have shared in it."""
    with tempfile.TemporaryDirectory(prefix="fw-", dir="/tmp") as folder:
        try:
            yield Path(folder)
        finally:
            for control in Path(folder).glob("*/*"):
                command = [ssh, "-F", "none", "-S", control, "-O", "exit", "any"]
                subprocess.run(command, capture_output=True, timeout=10, check=False)


def ssh_tree() -> Path:
    return unpack_packages("ssh", PACKAGES, with_libraries=False)


@contextlib.contextmanager
def laptop_with_ssh(cluster: Cluster, folder: Path, hosts: Sequence[str] = ("host-1",)) -> Iterator[Laptop]:
    tree = ssh_tree()
    server = folder / "server"
    config = CLIENT_CONFIG.format(address=cluster.lab.address("host-1"), port=PORT, folder=folder)
    files = {f"server/{name}": text for name, text in FILES.items()} | {
        "ssh_config": config,
        "bin/ssh": f'#!/bin/sh\nexec {tree}/usr/bin/ssh -F {folder}/ssh_config "$@"\n',
    }
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    (folder / "tmp").mkdir()
    for key in (folder / "key", server / "etc/host_key"):
        subprocess.run([tree / "usr/bin/ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    (folder / "key.pub").rename(server / "etc/authorized_keys")
    (folder / "known_hosts").write_text(f"[*.*]:{PORT} {(server / 'etc/host_key.pub').read_text()}")
    for path in (folder / "bin/ssh", *server.rglob("*")):
        path.chmod(0o600 if path.name == "host_key" else 0o755)
    with contextlib.ExitStack() as stack:
        for host in hosts:
            stack.enter_context(_sshd(cluster, host, folder))
        yield Laptop(cluster, folder, stack.enter_context(runtime_folder(tree / "usr/bin/ssh")))


@contextlib.contextmanager
def _sshd(cluster: Cluster, host: str, folder: Path) -> Iterator[None]:
    tree = ssh_tree()
    libraries = ":".join(map(str, library_folders(tree)))
    command = ["env", f"LD_LIBRARY_PATH={libraries}", "unshare", "--mount", "--propagation=slave", "sh", "-ec", SERVER]
    command += ["sh", str(folder / "server"), str(tree), str(ROOT), sysconfig.get_path("purelib")]
    log = folder / f"sshd-{host}.log"
    with log.open("w") as errors, cluster.lab.popen(host, command, stderr=errors, process_group=0) as sshd:
        try:
            cluster.wait(lambda: "listening" in log.read_text() or sshd.poll() is not None, "sshd listens")
            assert sshd.poll() is None, log.read_text()
            yield
        finally:
            if cluster.lab.is_on(host):
                cluster.lab.run_in(host, ["sh", "-c", "kill $(cat /run/sshd.pid)"], check=False)
            sshd.kill()
