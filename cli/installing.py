"""Checks servers and installs Fairway on them, through the user's own `ssh`.

`report` returns a shell command with which a remote script sends a key and value back, such as its current step.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from cli.printing import humanize, output
from cli.servers import requirements
from cli.shipping.own_wheel import own_wheel, require_current, version_of
from connection.failure import EXIT_USAGE, CommandFailed, raise_all
from connection.transport import ssh
from connection.transport.addresses import SOCKET_DEFAULT
from connection.transport.ssh_scripts import POLL_S, Script, report
from proto.formats.packages import BUILD_SCRIPT, BUILT_ON_HOST, DEB_MAGIC
from proto.rules.addresses import address_in
from proto.rules.apt_repository import COMPONENT, KEY_FILE, SUITE
from proto.rules.host_names import node_name_from_hostname
from proto.rules.levels import FEATURE_LEVEL

INSTALL_SECONDS_MAX = 1800
CHECK_SERVER_SECONDS_MAX = 300  # timeout for checking a server, which may have to start fairwayd
LOCK_SECONDS_MAX = 600
FETCH_SECONDS_MAX = 30
SILENCE_SECONDS_MAX = 30  # the longest pause between two progress lines for a host
KEY_BYTES_MAX = 1 << 20
INSTALLATIONS_MAX = 8  # how many servers are installed concurrently
# The package only recommends these, so that it installs without them. They are installed explicitly, because some
# hosting providers turn apt's recommendations off.
TOOLS = ("apparmor", "btrfs-progs", "e2fsprogs", "restic", "sqlite3", "tzdata", "xfsprogs")
_EXIT_ABSENT = 90
_EXIT_BUILT_ON_HOST = 93
_EXIT_NO_SYSTEMD = 94
_REPOSITORY = re.compile(r"https?://[\w.:\[\]-]+(/[\w./~%+-]*)?", re.ASCII)
_KEY = re.compile(rb"-----BEGIN PGP PUBLIC KEY BLOCK-----.*-----END PGP PUBLIC KEY BLOCK-----", re.DOTALL)

# The shell scripts below must work when joined into one line, and must have no backslashes (see ssh_scripts.py).
_MISSING_TOOLS_FUNCTIONS = f"""
status() {{ dpkg-query -W -f '${{db:Status-Status}}' "$1" 2>/dev/null; }}
has() {{ command -v "$1" >/dev/null || [ "$(status "$1")" = installed ]; }}
needs() {{ [ "$1" != apparmor ] || [ -d /sys/module/apparmor ]; }}
missing() {{ for name in {" ".join(TOOLS)}; do has $name || ! needs $name || printf '%s ' $name; done; }}
"""
_START = f"""{_MISSING_TOOLS_FUNCTIONS}
{report("missing", "$(missing)")}
start() {{ systemctl is-active --quiet fairwayd || systemctl start fairwayd; }}
[ -d /run/systemd/system ] || [ -S {SOCKET_DEFAULT} ] || exit {_EXIT_NO_SYSTEMD}
[ ! -d /run/systemd/system ] || start || {{ journalctl -u fairwayd -n 10 -o cat; exit 1; }}
[ ! -e {BUILT_ON_HOST} ] || exit {_EXIT_BUILT_ON_HOST}
"""
_GREP_NETWORK_SETTINGS = (
    "grep -sE '^[^#]*(port|advertise_address|listen_address|public_address) *=' /etc/fairway/fairwayd.toml"
)
# A package whose installation was interrupted counts as absent; Fairway from install.sh counts as present.
_CHECK_SERVER = f"""{requirements.FACTS_SCRIPT}
{report("settings", f"$({_GREP_NETWORK_SETTINGS} | wc -l)")}
[ -e /etc/fairway ] || [ -e /var/lib/fairway ] || {report("hostname", "$(uname -n)")}
state=$(dpkg-query -W -f '${{db:Status-Status}}' fairway 2>/dev/null || true)
[ "$state" = installed ] || [ -x /usr/local/bin/fairwayd ] || exit {_EXIT_ABSENT}
{_START}"""
# On a new server, cloud-init or apt-daily may be running. apt waits for dpkg's lock but not for the lock of the package
# lists, so the script waits for that one. It also restores the proxy variables of /etc/environment, which sudo drops.
# It works in /var/lib because /var/tmp is often mounted noexec, which would keep a build from loading its libraries.
_PREPARE = f"""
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
{report("step", "updating the package lists")}
dpkg --force-confold --configure -a || true
wait_for_lists
$apt update || true
[ -d /sys/module/wireguard ] || modprobe -n -q wireguard || $apt install --no-remove wireguard-go || true
"""
# A tool that the host's mirror lacks does not keep the others from being installed.
_INSTALL_TOOLS = f"""{_MISSING_TOOLS_FUNCTIONS}
tools=$(missing)
add() {{ $apt install --no-remove --no-install-recommends "$@"; }}
[ -z "$tools" ] || {report("step", "installing $tools")}
[ -z "$tools" ] || add $tools || for name in $tools; do add $name || true; done
"""
_INSTALL_FILE = f"""{_INSTALL_TOOLS}
{report("step", "installing the package and starting fairwayd")}
$apt install --reinstall --no-remove "$folder/fairway.deb"
{_START}"""
_FROM_FILE = f"""{_PREPARE}
mv "$folder/input" "$folder/fairway.deb"
{_INSTALL_FILE}"""
_FROM_WHEEL = f"""{_PREPARE}
{report("step", "building the package")}
/usr/bin/python3 -c 'import zipfile' 2>/dev/null || $apt install --no-remove python3
/usr/bin/python3 -m zipfile -e "$folder/input" "$folder"
mv "$folder/input" "$folder/fairway.whl"
sh "$folder/{BUILD_SCRIPT}" "$folder/fairway.whl" "$folder"
{_INSTALL_FILE}"""
# The apt source is added only after a trial, because a broken one would break the host's own updates.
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
{_INSTALL_TOOLS}
{report("step", "installing the package and starting fairwayd")}
$apt install --reinstall --no-remove fairway
{_START}"""


@dataclass(frozen=True)
class Source:
    """Names what to install from: a local package, a repository with its public key, or a wheel with its version."""

    location: str  # a file's path or a repository's URL
    key: bytes = b""
    version: str = ""


@dataclass(frozen=True)
class Server:
    """Describes a server that the user has named."""

    given: str  # the host as the user wrote it
    url: str
    built_here: bool  # the host built its own package, now or earlier
    address: str  # the server's address in the SSH connection, or ""
    is_installed: bool = True  # Fairway is installed and fairwayd is running
    has_own_settings: bool = False  # its fairwayd.toml sets ports or addresses
    default_name: str = ""  # its future name in the cluster; empty if existing settings or state may give it another


def source_of(location: str, key_file: str) -> Source | None:
    """Checks --from and --repository-key before any host is changed."""
    if "://" in location:
        if not _REPOSITORY.fullmatch(location) or location.endswith(".deb"):
            problem = "give the http(s) URL of an apt repository, without a password or query, or a local .deb file"
            raise CommandFailed("--from", problem, EXIT_USAGE)
        location = location.rstrip("/")
        return Source(location, _repository_key(location, key_file))
    if key_file:
        raise CommandFailed("--repository-key", "it needs --from URL", EXIT_USAGE)
    if location and _read(location, len(DEB_MAGIC)) != DEB_MAGIC:
        raise CommandFailed("--from", f"{location} is not a Debian package", EXIT_USAGE)
    return Source(location) if location else None


def _repository_key(repository: str, file: str) -> bytes:
    if not file and not repository.startswith("https://"):
        raise CommandFailed("--from", f"an http URL needs --repository-key FILE, a copy of its {KEY_FILE}", EXIT_USAGE)
    url = f"{repository}/{KEY_FILE}"
    match = _KEY.search(_read(file, KEY_BYTES_MAX) if file else _fetch(url))
    if match is None:
        raise CommandFailed(file or url, "this is not a public key as 'gpg --export --armor' writes it", EXIT_USAGE)
    return match[0].replace(b"\r\n", b"\n") + b"\n"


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

    def __init__(self, location: str = "", key_file: str = "") -> None:
        self._source = source_of(location, key_file)
        self._files = contextlib.ExitStack()
        # The feature level of the cluster that the hosts will join: a version number that each host must support.
        self.level_min = 0
        self.cluster_versions: list[str] = []  # the Fairway versions of that cluster's hosts

    def close(self) -> None:
        self._files.close()

    def check(self, hosts: Sequence[str]) -> list[Server]:
        """Checks that each server has Fairway or can get it, and starts fairwayd where it is installed.

        Raises CommandFailed with the problems of all servers.
        """
        servers = []
        failures = []
        for host_argument in dict.fromkeys(hosts):
            try:
                servers.append(self._check(host_argument))
            except CommandFailed as failure:
                failures.append(failure)
        raise_all(failures)
        return servers

    def _check(self, host_argument: str) -> Server:
        url = url_of(host_argument)
        _show(url, "checking the server")
        facts: dict[str, str] = {}
        deadline_s = time.monotonic() + CHECK_SERVER_SECONDS_MAX
        with contextlib.closing(Script(_operation(url), url, _CHECK_SERVER, input_file=Path(os.devnull))) as script:
            facts.update(script.poll())
            while script.status is None:
                if time.monotonic() > deadline_s:
                    raise _too_slow(url, CHECK_SERVER_SECONDS_MAX)
                time.sleep(POLL_S)
                facts.update(script.poll())
            server = Server(host_argument, url, False, script.address, False, facts.get("settings", "0") != "0")
            if script.status != _EXIT_ABSENT:
                return _require_started(server, script, facts)
        builds_package = self._source is None or bool(self._source.version)
        if problems := list(requirements.unmet(facts, builds=builds_package)):
            raise CommandFailed(_operation(url), "\n".join(problems))
        return replace(server, default_name=node_name_from_hostname(facts["hostname"]) if "hostname" in facts else "")

    def install(self, servers: Sequence[Server]) -> tuple[list[Server], list[CommandFailed]]:
        """Installs and starts fairwayd concurrently on the servers that lack it.

        Returns the servers on which it runs, in the given order, and the failures of the others.
        """
        ready_servers = {server.given: server for server in servers if server.is_installed}
        pending_servers = [server for server in servers if not server.is_installed]
        if pending_servers and self._source is None:
            self._source = self._own_version(_operation(pending_servers[0].url))
        installations: list[_Installation] = []
        failures = []
        with contextlib.ExitStack() as stack:
            while pending_servers or installations:
                if pending_servers and len(installations) < INSTALLATIONS_MAX:
                    try:
                        installations.append(
                            stack.enter_context(contextlib.closing(self._start(pending_servers.pop(0))))
                        )
                    except CommandFailed as failure:
                        failures.append(failure)
                time.sleep(POLL_S)
                for installation in list(installations):
                    try:
                        if (server := installation.poll()) is None:
                            continue
                        ready_servers[server.given] = server
                    except CommandFailed as failure:
                        _show(installation.server.url, "the installation failed")
                        failures.append(failure)
                    installation.close()
                    installations.remove(installation)
        return [ready_servers[server.given] for server in servers if server.given in ready_servers], failures

    def _start(self, server: Server) -> _Installation:
        source = self._source
        assert source is not None
        source_text = f"{source.version}; this takes a few minutes" if source.version else f"from {source.location}"
        _show(server.url, f"installing Fairway {source_text}")
        operation = _operation(server.url)
        if not source.key:
            script = _FROM_WHEEL if source.version else _FROM_FILE
            return _Installation(server, Script(operation, server.url, script, input_file=Path(source.location)))
        key_file = Path(self._files.enter_context(tempfile.TemporaryDirectory(prefix="fairway-")), KEY_FILE)
        key_file.write_bytes(source.key)
        return _Installation(server, Script(operation, server.url, _FROM_REPOSITORY, [source.location], key_file))

    def _own_version(self, operation: str) -> Source:
        if self.level_min > FEATURE_LEVEL:
            raise CommandFailed(operation, "this client is too old for the cluster; upgrade it, or give --from")
        wheel = self._files.enter_context(own_wheel())
        require_current(operation, version_of(wheel), self.cluster_versions)
        return Source(str(wheel), version=version_of(wheel))


@dataclass
class _Installation:
    """Follows the installation on one server, and prints its progress."""

    server: Server
    script: Script
    began_s: float = field(default_factory=time.monotonic)
    shown_s: float = field(default_factory=time.monotonic)
    facts: dict[str, str] = field(default_factory=lambda: {"step": "receiving Fairway"})

    def close(self) -> None:
        self.script.close()

    def poll(self) -> Server | None:
        """Prints new progress. Returns the server once fairwayd runs on it, or else None. Raises CommandFailed."""
        now_s = time.monotonic()
        for key, value in self.script.poll():
            self.facts[key] = value
            if key == "step":
                _show(self.server.url, value)
                self.shown_s = now_s
        elapsed = humanize.exact_duration(max(round(now_s - self.began_s), 1) * 1000)
        if self.script.status is not None:
            server = _require_started(self.server, self.script, self.facts)
            _show(server.url, f"installed in {elapsed}")
            return server
        if now_s - self.began_s > INSTALL_SECONDS_MAX:
            raise _too_slow(self.server.url, INSTALL_SECONDS_MAX)
        if now_s - self.shown_s >= SILENCE_SECONDS_MAX:
            _show(self.server.url, f"still {self.facts['step']} ({elapsed})")
            self.shown_s = now_s
        return None


def _require_started(server: Server, script: Script, facts: Mapping[str, str]) -> Server:
    """Returns the server after a script that ends with `_START`. Raises CommandFailed if that has failed."""
    if script.status == _EXIT_NO_SYSTEMD:
        problem = "systemd does not run there; start containerd and fairwayd, and try again"
        raise CommandFailed(script.operation, problem)
    if script.status not in (0, _EXIT_BUILT_ON_HOST):
        raise script.failure()
    if missing_packages := facts.get("missing"):
        output.warn(
            f"{server.given} lacks packages that some features need; run this there: apt-get install {missing_packages}"
        )
    return replace(server, built_here=script.status == _EXIT_BUILT_ON_HOST, is_installed=True)


def _operation(url: str) -> str:
    return f"install Fairway on {ssh.Destination.parse(url).host}"


def _too_slow(url: str, seconds_max: int) -> CommandFailed:
    return CommandFailed(_operation(url), f"it took more than {seconds_max // 60} minutes")


def _show(url: str, progress: str) -> None:
    print(f"{ssh.Destination.parse(url).host}: {progress}", file=sys.stderr, flush=True)
