"""Installs Fairway on a server through the user's own `ssh`."""

from __future__ import annotations

import contextlib
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from cli.failure import EXIT_FAILED, EXIT_UNREACHABLE, EXIT_USAGE, CommandFailed
from cli.shipping.own_wheel import own_wheel, require_current, version_of
from cli.transport import ssh
from cli.transport.addresses import SOCKET_DEFAULT
from proto.formats.packages import BUILD_SCRIPT, BUILT_ON_HOST, DEB_MAGIC
from proto.rules.addresses import address_in
from proto.rules.apt_repository import COMPONENT, KEY_FILE, SUITE
from proto.rules.levels import FEATURE_LEVEL

INSTALL_SECONDS_MAX = 1800
LOCK_SECONDS_MAX = 600
FETCH_SECONDS_MAX = 30
KEY_BYTES_MAX = 1 << 20
_EXIT_ABSENT = 90
_EXIT_NO_SUDO = 91
_EXIT_NO_APT = 92
_EXIT_BUILT_ON_HOST = 93
_EXIT_NO_SYSTEMD = 94
_CONNECTION = re.compile(r"^fairway-ssh-connection(?: \S+ \d+ (\S+) \d+)?$\n?", re.MULTILINE)
_REPOSITORY = re.compile(r"https?://[\w.:\[\]-]+(/[\w./~%+-]*)?", re.ASCII)
_KEY = re.compile(rb"-----BEGIN PGP PUBLIC KEY BLOCK-----.*-----END PGP PUBLIC KEY BLOCK-----", re.DOTALL)

# The scripts pass through the user's login shell, so they are sent as one line and have no backslashes.
_AS_ROOT = f"""
echo "fairway-ssh-connection $SSH_CONNECTION"
[ "$(id -u)" != 0 ] || exec sh -ec "$@"
sudo -n true || exit {_EXIT_NO_SUDO}
exec sudo -n sh -ec "$@"
"""
_START = f"""
start() {{ systemctl is-active --quiet fairwayd || systemctl start fairwayd; }}
[ -d /run/systemd/system ] || [ -S {SOCKET_DEFAULT} ] || exit {_EXIT_NO_SYSTEMD}
[ ! -d /run/systemd/system ] || start || {{ journalctl -u fairwayd -n 10 -o cat; exit 1; }}
[ ! -e {BUILT_ON_HOST} ] || exit {_EXIT_BUILT_ON_HOST}
"""
# A package whose installation was interrupted counts as absent; Fairway from install.sh counts as present.
_LOOK = f"""
state=$(dpkg-query -W -f '${{db:Status-Status}}' fairway 2>/dev/null || true)
[ "$state" = installed ] || [ -x /usr/local/bin/fairwayd ] || exit {_EXIT_ABSENT}
{_START}"""
# On a new server, cloud-init or apt-daily may be running. apt waits for dpkg's lock, but not for that of the lists.
# sudo drops the proxy that a login gets from /etc/environment.
# /var/tmp is often mounted noexec, which would keep a build from loading its libraries.
_PREPARE = f"""
command -v apt-get >/dev/null || exit {_EXIT_NO_APT}
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
proxies=$(grep -siE '^ *(export )?(https?|no)_proxy=' /etc/environment | tr -d '"[:blank:]'"'")
for each in $proxies; do each=${{each#export}}; printenv "${{each%%=*}}" >/dev/null || export "$each"; done
apt="apt-get -q -y -o DPkg::Lock::Timeout={LOCK_SECONDS_MAX} -o Dpkg::Options::=--force-confold"
folder=$(mktemp -d /var/lib/fairway-install.XXXXXX)
trap 'rm -rf "$folder"' EXIT
trap 'exit 1' HUP INT TERM PIPE
chmod 755 "$folder"
umask 022
cat >"$folder/input"
lists="$(stat -c :%i /var/lib/apt/lists/lock 2>/dev/null || echo none) "
wait_for_lists() {{ for _ in $(seq {LOCK_SECONDS_MAX}); do grep -qsF "$lists" /proc/locks || break; sleep 1; done; }}
dpkg --force-confold --configure -a || true
wait_for_lists
$apt update || true
[ -d /sys/module/wireguard ] || modprobe -n -q wireguard || $apt install --no-remove wireguard-go || true
"""
_INSTALL_FILE = f"""
$apt install --reinstall --no-remove "$folder/fairway.deb"
{_START}"""
_FROM_FILE = f"""{_PREPARE}
mv "$folder/input" "$folder/fairway.deb"
{_INSTALL_FILE}"""
_FROM_WHEEL = f"""{_PREPARE}
/usr/bin/python3 -c 'import zipfile' 2>/dev/null || $apt install --no-remove python3
/usr/bin/python3 -m zipfile -e "$folder/input" "$folder"
mv "$folder/input" "$folder/fairway.whl"
sh "$folder/{BUILD_SCRIPT}" "$folder/fairway.whl" "$folder"
{_INSTALL_FILE}"""
# The source is added only once it works, or it would break the host's own updates.
_FROM_REPOSITORY = f"""{_PREPARE}
[ -s /etc/ssl/certs/ca-certificates.crt ] || $apt install ca-certificates
mv "$folder/input" "$folder/key.asc"
mkdir "$folder/lists"
echo "deb [signed-by=$folder/key.asc] $1 {SUITE} {COMPONENT}" >"$folder/trial.list"
update="$apt update --error-on=any -o Dir::Etc::SourceParts=- -o APT::Get::List-Cleanup=0"
$update -o Dir::Etc::SourceList="$folder/trial.list" -o Dir::State::Lists="$folder/lists"
install -D -m 644 "$folder/key.asc" /etc/apt/keyrings/{KEY_FILE}
echo "deb [signed-by=/etc/apt/keyrings/{KEY_FILE}] $1 {SUITE} {COMPONENT}" >/etc/apt/sources.list.d/fairway.list
wait_for_lists
$update -o Dir::Etc::SourceList=/etc/apt/sources.list.d/fairway.list
$apt install --reinstall --no-remove fairway
{_START}"""


@dataclass(frozen=True)
class Source:
    """Names what to install from: a local package, a repository with its public key, or a wheel with its version."""

    place: str
    key: bytes = b""
    version: str = ""


@dataclass(frozen=True)
class Server:
    """Describes a host on which fairwayd runs."""

    given: str  # as the user wrote it
    url: str
    built_here: bool  # the host built its own package, now or earlier
    address: str  # the server's address in the SSH connection, or ""


def source_of(place: str, key_file: str) -> Source | None:
    """Checks --from and --repository-key before any host is changed."""
    if "://" in place:
        if not _REPOSITORY.fullmatch(place) or place.endswith(".deb"):
            problem = "give the http(s) URL of an apt repository, without a password or query, or a local .deb file"
            raise CommandFailed("--from", problem, EXIT_USAGE)
        place = place.rstrip("/")
        return Source(place, _key(place, key_file))
    if key_file:
        raise CommandFailed("--repository-key", "it needs --from URL", EXIT_USAGE)
    if place and _read(place, len(DEB_MAGIC)) != DEB_MAGIC:
        raise CommandFailed("--from", f"{place} is not a Debian package", EXIT_USAGE)
    return Source(place) if place else None


def _key(repository: str, file: str) -> bytes:
    if not file and not repository.startswith("https://"):
        raise CommandFailed("--from", f"an http URL needs --repository-key FILE, a copy of its {KEY_FILE}", EXIT_USAGE)
    url = f"{repository}/{KEY_FILE}"
    found = _KEY.search(_read(file, KEY_BYTES_MAX) if file else _fetch(url))
    if found is None:
        raise CommandFailed(file or url, "this is not a public key as 'gpg --export --armor' writes it", EXIT_USAGE)
    return found[0].replace(b"\r\n", b"\n") + b"\n"


def _read(path: str, bytes_max: int) -> bytes:
    try:
        with Path(path).open("rb") as file:
            return file.read(bytes_max)
    except OSError as error:
        raise CommandFailed(f"read {path}", error.strerror or str(error), EXIT_USAGE) from error


def _fetch(url: str) -> bytes:
    import http.client
    import urllib.request

    try:
        with urllib.request.urlopen(url, timeout=FETCH_SECONDS_MAX) as reply:  # noqa: S310 - it is https
            if not reply.url.startswith("https://"):
                raise ValueError("it redirects to a URL without TLS")
            return bytes(reply.read(KEY_BYTES_MAX))
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise CommandFailed(f"fetch {url}", f"{error}; check the URL, or give --repository-key FILE") from error


def url_of(host: str) -> str:
    """Converts [USER@]HOST[:PORT] to an ssh:// URL."""
    user, at, name = host.rpartition("@")
    if ":" in name and address_in(name) is not None:  # ssh takes an IPv6 address without brackets
        host = f"{user}{at}[{name}]"
    url = host if ssh.is_url(host) else f"{ssh.SCHEME}{host}"
    with contextlib.suppress(CommandFailed):
        if not ssh.Destination.parse(url).socket:
            return url
    raise CommandFailed("ssh", "write a host as [USER@]HOST[:PORT], without a password", EXIT_USAGE)


class Installer:
    """Installs from the source that --from names, or else this client's own version. Close it after use."""

    def __init__(self, place: str = "", key_file: str = "") -> None:
        self._source = source_of(place, key_file)
        self._files = contextlib.ExitStack()
        self.level_min = 0  # the feature level of the cluster that the hosts will join
        self.cluster_versions: list[str] = []  # of the hosts that are in it

    def close(self) -> None:
        self._files.close()

    def install(self, given: str) -> Server:
        """Installs and starts fairwayd on a host. An existing installation keeps its version."""
        destination = ssh.Destination.parse(url := url_of(given))
        operation = f"install Fairway on {destination.host}"
        status, output = _run(operation, destination, _LOOK)
        address = (found[1] or "") if (found := _CONNECTION.search(output)) else ""
        if status == _EXIT_ABSENT:
            source = self._source = self._source or self._own_version(operation)
            what = f"{source.version}; this takes a few minutes" if source.version else f"from {source.place}"
            print(f"{destination.host}: installing Fairway {what}", file=sys.stderr, flush=True)
            script = _FROM_REPOSITORY if source.key else _FROM_WHEEL if source.version else _FROM_FILE
            status, output = _run(operation, destination, script, source)
        output = _CONNECTION.sub("", output).strip()
        if status == _EXIT_NO_SYSTEMD:
            raise CommandFailed(operation, "systemd does not run there; start containerd and fairwayd, and try again")
        if status == _EXIT_NO_SUDO:
            rule = f"{destination.user or 'USER'} ALL=(root) NOPASSWD: ALL"
            advice = f"log in as root, or allow sudo without a password in sudoers: {rule}"
            raise CommandFailed(operation, f"{output}; {advice}")
        if status == _EXIT_NO_APT:
            raise CommandFailed(operation, "it has no apt-get; hosts need Debian, Ubuntu or Raspberry Pi OS")
        if status == ssh.EXIT_SSH_FAILED:
            raise CommandFailed(operation, f"ssh failed: {output}", EXIT_UNREACHABLE)
        if status not in (0, _EXIT_BUILT_ON_HOST):
            raise CommandFailed(operation, f"it failed, and can be run again. Its last output:\n{output}", EXIT_FAILED)
        return Server(given, url, status == _EXIT_BUILT_ON_HOST, address)

    def _own_version(self, operation: str) -> Source:
        if self.level_min > FEATURE_LEVEL:
            raise CommandFailed(operation, "this client is too old for the cluster; upgrade it, or give --from")
        wheel = self._files.enter_context(own_wheel())
        require_current(operation, version_of(wheel), self.cluster_versions)
        return Source(str(wheel), version=version_of(wheel))


def _run(operation: str, destination: ssh.Destination, script: str, source: Source | None = None) -> tuple[int, str]:
    """Runs a script as root, with the package or key on stdin. Returns the exit status and the end of the output."""
    if (program := shutil.which("ssh")) is None:
        raise CommandFailed(operation, "this needs the program ssh; install OpenSSH's client")
    words = ["sh", "-c", _one_line(_AS_ROOT), "sh", _one_line(script), "sh"]
    words += [source.place] if source and source.key else []
    command = [program, *destination.login(prompts=True), shlex.join(words)]
    try:
        with contextlib.ExitStack() as stack:
            output = stack.enter_context(tempfile.TemporaryFile())  # a ControlPersist master would keep a pipe open
            package = stack.enter_context(Path(source.place).open("rb")) if source and not source.key else None
            result = subprocess.run(
                command,
                stdin=package,
                input=None if package else source.key if source else b"",
                stdout=output,
                stderr=output,
                timeout=INSTALL_SECONDS_MAX,
                check=False,
            )
            return result.returncode, ssh.tail(output)
    except subprocess.TimeoutExpired:
        raise CommandFailed(operation, f"it took more than {INSTALL_SECONDS_MAX // 60} minutes") from None
    except OSError as error:
        raise CommandFailed(operation, str(error)) from error


def _one_line(script: str) -> str:
    return "; ".join(filter(None, script.splitlines()))
