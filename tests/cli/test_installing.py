"""What `init HOST` and `host add` check before they change a host. tests/matrix/over_ssh.py has real hosts."""

from __future__ import annotations

import fcntl
import subprocess
from pathlib import Path

import pytest

from cli import installing
from cli.failure import CommandFailed
from cli.main import main

KEY = b"-----BEGIN PGP PUBLIC KEY BLOCK-----\n\nAAAA\n-----END PGP PUBLIC KEY BLOCK-----\n"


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
        installing.Installer().install("ssh://root@host")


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
    text = installing._one_line(installing._PREPARE).replace("/var/lib/", f"{tmp_path}/")
    command = ["sh", "-ec", text.replace("/etc/", f"{tmp_path}/")]
    variables = {"PATH": f"{programs}:/usr/bin:/bin"}
    with lock.open("w") as held:
        fcntl.lockf(held, fcntl.LOCK_EX)
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=variables) as script:
            assert script.stdout is not None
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
