"""What `init HOST` and `host add` check before they change a host. tests/matrix/over_ssh.py has real hosts."""

from __future__ import annotations

import fcntl
import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from cli import installing
from cli.commands.host_names import require_free_names
from cli.main import main
from cli.servers import requirements
from connection.failure import CommandFailed
from connection.transport.ssh_scripts import one_line
from proto.formats.packages import DEB_MAGIC
from proto.objects_pb2 import Meta, Node
from tests.cli.conftest import Ended

KEY = b"-----BEGIN PGP PUBLIC KEY BLOCK-----\n\nAAAA\n-----END PGP PUBLIC KEY BLOCK-----\n"
PACKAGING = Path(__file__).parents[2] / "packaging"
FIT = {"apt": "/usr/bin/apt-get", "systemd": "/run/systemd/system", "architecture": "amd64", "glibc": "glibc 2.36"}
# A stand-in for ssh to new servers, which runs none of the scripts. The name of a host says what is wrong with it.
NEW_SERVERS = """#!/bin/sh
[ "$1" != -G ] || exit
while [ "$1" != -- ]; do shift; done
[ "$2" != off ] || { echo "ssh: connect to host off port 22: No route to host" >&2; exit 255; }
echo "fairway-ssh-connection 192.0.2.1 50000 192.0.2.2 22"
case $3 in *fairway-install*) ;; *)
    printf 'fairway-report %s\\n' "apt /usr/bin/apt-get" "systemd /run/systemd/system"
    [ "$2" != old ] || echo "fairway-report glibc glibc 2.35"
    echo "fairway-report hostname ${2%.*}"
    exit 90 ;;
esac
touch "installing-$2"
echo "fairway-report step building the package"
for _ in $(seq 200); do [ "$(ls installing-* | wc -l)" -lt "$HOSTS" ] || break; sleep 0.05; done
[ "$(ls installing-* | wc -l)" = "$HOSTS" ] || { echo "it was installed alone"; exit 1; }
case $2 in broken*) echo "E: no space on $2"; exit 100 ;; esac
"""


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("init --from fairway.deb", "need a host"),
        ("init root:secret@host", "without a password"),
        ("init root@host --from http://127.0.0.1/apt", "needs --repository-key"),
        ("init root@host --from https://a:secret@127.0.0.1/apt", "without a password"),
        ("init root@host --from http://127.0.0.1/apt --repository-key text", "not a public key"),
        ("init root@host --from text", "not a Debian package"),
        ("init root@host --from missing.deb", "No such file"),
        ("init root@host --repository-key text", "needs --from"),
        ("node add root@one root@two --name same", "one host at a time"),
        ("node add root@one root@two --replace one", "is for one host"),
        ("init root@one root@two --address 192.0.2.1", "are for one host"),
        ("init root@one root:secret@two", "without a password"),
        ("init root@one --strict --no-strict", "not both"),
    ],
)
def test_bad_arguments_are_refused_before_ssh(
    line: str, words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    (tmp_path / "text").write_text("hello")
    assert main(line.split()) == 2
    said = capsys.readouterr().err
    assert words in said and "secret" not in said


@pytest.mark.parametrize("host", ["root@2001:db8::11", "root@[2001:db8::11]", "ssh://root@[2001:db8::11]"])
def test_an_ipv6_address_needs_no_brackets(host: str) -> None:
    assert installing.url_of(host) == "ssh://root@[2001:db8::11]"


def test_a_key_saved_on_windows_is_taken(tmp_path: Path) -> None:
    (tmp_path / "key").write_bytes(b"\xef\xbb\xbf" + KEY.replace(b"\n", b"\r\n"))
    source = installing.source_of("http://127.0.0.1/apt/", str(tmp_path / "key"))
    assert source == installing.Source("http://127.0.0.1/apt", KEY)


def test_a_failure_of_ssh_is_reported_in_its_words(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "ssh").write_text("#!/bin/sh\necho Host key verification failed. >&2; exit 255\n")
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(CommandFailed, match="ssh failed: Host key verification"):
        installing.Installer().check(["ssh://root@host"])


def test_apt_updates_its_lists_only_when_no_other_run_holds_their_lock(tmp_path: Path) -> None:
    (lock := tmp_path / "apt/lists/lock").parent.mkdir(parents=True)
    (programs := tmp_path / "bin").mkdir()
    stand_ins = {
        "apt-get": 'echo "$http_proxy $*"',
        "sleep": "echo waits; exec /bin/sleep 0.05",
        "dpkg": "",
        "modprobe": "",
    }
    for name, text in stand_ins.items():
        (programs / name).write_text(f"#!/bin/sh\n{text}\n")
        (programs / name).chmod(0o755)
    (tmp_path / "environment").write_text("export http_proxy='http://proxy:3128'\n")
    text = one_line(installing._PREPARE).replace("/var/lib/", f"{tmp_path}/")
    command = ["sh", "-ec", text.replace("/etc/", f"{tmp_path}/")]
    variables = {"PATH": f"{programs}:/usr/bin:/bin"}
    with lock.open("w") as held:
        fcntl.lockf(held, fcntl.LOCK_EX)
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=variables) as script:
            assert script.stdout is not None
            assert b"updating the package lists" in script.stdout.readline()
            first = script.stdout.readline()
            held.close()
            rest = script.stdout.read()
    assert first == b"waits\n" and rest.endswith(b" update\n") and b"http://proxy:3128 " in rest


def test_the_build_on_a_host_takes_the_proxy_of_logins(tmp_path: Path) -> None:
    (tmp_path / "environment").write_bytes(b'PATH="/bin"\r\nexport https_proxy="http://proxy:3128"\r\nno_proxy=own\r\n')
    text = (Path(__file__).parents[2] / "packaging/on_host.sh").read_text().partition("case $(dpkg")[0]
    script = text.replace("/etc/", f"{tmp_path}/") + "printenv https_proxy no_proxy"
    variables = {"PATH": "/usr/bin:/bin", "no_proxy": "given"}
    done = subprocess.run(["sh", "-c", script, "sh", "", ""], env=variables, capture_output=True, check=True)
    assert done.stdout.split() == [b"http://proxy:3128", b"given"]


@pytest.fixture
def new_servers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "ssh").write_text(NEW_SERVERS)
    (tmp_path / "ssh").chmod(0o755)
    (tmp_path / "fairway.deb").write_bytes(DEB_MAGIC)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setenv("HOSTS", "1")


@pytest.mark.usefixtures("new_servers")
def test_all_hosts_are_checked_before_any_is_installed(fairway: Callable[..., Ended], tmp_path: Path) -> None:
    ended = fairway("init", "good", "off", "old", "--from", "fairway.deb")
    assert not list(tmp_path.glob("installing-*"))
    assert ended.code == 1
    assert "on off: ssh failed: ssh: connect to host off" in ended.err
    assert "on old: its system is too old (glibc 2.35)" in ended.err


@pytest.mark.usefixtures("new_servers")
def test_servers_with_one_name_are_not_installed(fairway: Callable[..., Ended], tmp_path: Path) -> None:
    ended = fairway("init", "debian.a", "other", "Debian.b", "--from", "fairway.deb")
    assert not list(tmp_path.glob("installing-*"))
    assert ended.code == 1 and "add Debian.b: it is called debian, like debian.a" in ended.err


def test_a_new_server_needs_a_name_that_no_member_has() -> None:
    server = installing.Server("root@new", "ssh://root@new", False, "", is_installed=False, default_name="debian")
    members = [Node(meta=Meta(name="debian"))]
    with pytest.raises(CommandFailed, match="`fairway host add root@new --name NAME`"):
        require_free_names([server], members)
    require_free_names([server], members, "second")


@pytest.mark.usefixtures("new_servers")
def test_hosts_are_installed_side_by_side_with_progress_and_all_failures(
    fairway: Callable[..., Ended], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOSTS", "3")
    ended = fairway("init", "broken-1", "good", "broken-2", "--from", "fairway.deb")
    assert "it was installed alone" not in ended.err
    assert ended.code == 1
    for line in ("good: building the package", "good: installed in", "no space on broken-1", "no space on broken-2"):
        assert line in ended.err


@pytest.mark.usefixtures("new_servers")
def test_a_long_step_is_reported_again(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(installing, "SILENCE_SECONDS_MAX", 0)
    monkeypatch.setenv("HOSTS", "2")  # the first host waits for the second, which starts after a poll
    installer = installing.Installer("fairway.deb")
    servers, failures = installer.install(installer.check(["one", "two"]))
    assert [server.given for server in servers] == ["one", "two"] and not failures
    assert "one: still " in capsys.readouterr().err


@pytest.mark.parametrize(
    ("facts", "builds", "problem"),
    [
        ({"python": "", "free-kib": "3000000"}, True, ""),
        ({"python": "Python 3.13.5", "glibc": "glibc 2.41", "free-kib": "1000"}, False, ""),
        ({"python": "Python 3.9.2"}, True, "too old (Python 3.9.2)"),
        ({"glibc": "glibc 2.35"}, False, "too old (glibc 2.35)"),
        ({"architecture": "armhf"}, True, "this system is armhf"),
        ({"free-kib": "1048576"}, True, "has 1024 MiB"),
        ({"apt": "", "architecture": ""}, True, "no apt-get"),
        ({"systemd": ""}, True, "systemd does not run"),
    ],
)
def test_a_server_is_judged_by_its_facts(facts: dict[str, str], builds: bool, problem: str) -> None:
    found = list(requirements.unmet(FIT | facts, builds=builds))
    assert [problem in text for text in found] == [True] * bool(problem)


def test_the_client_and_the_packaging_agree_on_requirements_and_tools() -> None:
    control = (PACKAGING / "debian/control").read_text()
    assert f"Recommends: {', '.join(installing.TOOLS)}\n" in control
    assert "libc6 (>= {}.{})".format(*requirements.GLIBC_MIN) in control
    build = (PACKAGING / "on_host.sh").read_text()
    assert f"free_mib_min={requirements.BUILD_FREE_MIB_MIN}\n" in build
    assert f"< {requirements.PYTHON_MIN}" in build and " | ".join(requirements.ARCHITECTURES) in build
    listed = re.findall(r"packages\+?=\(([\w .-]+)\)", (PACKAGING / "install.sh").read_text())
    assert set(installing.TOOLS) <= set(" ".join(listed).split())


def test_recommended_tools_are_installed_by_name_even_if_the_mirror_lacks_one(tmp_path: Path) -> None:
    stand_ins = {
        "apt-get": 'case "$*" in *xfsprogs*) exit 100; esac; for name; do : >"./has${name##*/}"; done',
        "dpkg-query": 'for name; do :; done; [ ! -e "has$name" ] || echo installed',
    }
    for name, text in stand_ins.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    (tmp_path / "apparmor-module").mkdir()
    text = "; ".join(filter(None, installing._INSTALL_FILE.partition("start() ")[0].splitlines()))
    command = ["/bin/sh", "-ec", text.replace("/sys/module/apparmor", "apparmor-module")]
    variables = {"PATH": str(tmp_path), "apt": "apt-get"}
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=True)
    for name in ("restic", "btrfs-progs", "apparmor", "fairway.deb"):
        assert (tmp_path / f"has{name}").exists()
    assert "missing xfsprogs \n" in done.stdout
