"""Which SSH connections commands share, decided with OpenSSH's client. tests/system/test_contexts.py has a server."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from connection.transport import ssh_sharing
from connection.transport.ssh import Destination
from tests.system.openssh import runtime_folder, ssh_tree

pytestmark = pytest.mark.root


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    ssh = ssh_tree() / "usr/bin/ssh"
    (tmp_path / "ssh").write_text(f'#!/bin/sh\necho "$@" >>{tmp_path}/calls\nexec {ssh} -F {tmp_path}/config "$@"\n')
    (tmp_path / "ssh").chmod(0o755)
    (tmp_path / "config").touch()
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with runtime_folder(ssh) as runtime, runtime_folder(ssh) as temporary:
        monkeypatch.setenv("XDG_RUNTIME_DIR", str(runtime))
        monkeypatch.setenv("TMPDIR", str(temporary))
        yield tmp_path / "config"


def control_path(host: str = "prod") -> Path:
    shared = Destination(host).shared_connection()
    assert shared is not None
    return shared.path


@pytest.mark.parametrize(
    ("text", "is_shared"),
    [
        ("", True),
        ("Host other\n  ControlMaster no\n  ControlPath none\n", True),
        ("Host prod\n  ControlMaster no\n", False),
        ("Host *\n  controlpath=none\n", False),
        ("ControlPersist no\n", False),
        ("ControlMaster auto\nControlPath /nowhere/%C\n", False),
        ("NoSuchKey 1\n", False),
    ],
)
def test_the_users_own_settings_decide(config: Path, text: str, is_shared: bool) -> None:
    config.write_text(text)
    assert (Destination("prod").shared_connection() is not None) == is_shared


def test_hosts_with_one_address_behind_different_jump_hosts_share_nothing(config: Path) -> None:
    config.write_text("Host prod\n  ProxyJump a\nHost test\n  ProxyJump b\nHost *\n  HostName 10.0.0.1\n")
    assert control_path("prod") == control_path("prod") != control_path("test")


@pytest.mark.usefixtures("config")
@pytest.mark.parametrize("flaw", ["open to others", "of another user", "a link", "too long", "expanded by ssh"])
def test_the_socket_is_in_a_private_folder_with_a_short_path(flaw: str, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = control_path().parent
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    if flaw == "open to others":
        folder.chmod(0o755)
    elif flaw == "of another user":
        os.chown(folder, 2001, 2001)
    elif flaw == "a link":
        folder.symlink_to(folder.rename(folder.with_name("other")))
    else:
        (base := folder.with_name("x" * 60 if flaw == "too long" else "%h")).mkdir()
        monkeypatch.setenv("XDG_RUNTIME_DIR", str(base))
    assert control_path().parent.parent == Path(os.environ["TMPDIR"])


def test_an_old_connection_takes_no_new_commands(config: Path) -> None:
    (path := control_path()).touch()
    control_path()
    assert "-O stop" not in config.with_name("calls").read_text()
    os.utime(path, (0, 0))
    control_path()
    assert f"-O stop -oControlPath={path}" in config.with_name("calls").read_text()


@pytest.mark.usefixtures("config")
def test_nothing_is_shared_where_ssh_cannot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ssh_sharing, "IS_SUPPORTED", False)
    assert Destination("prod").shared_connection() is None
