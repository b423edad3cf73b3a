"""The port probe between two network namespaces, with only the modules of Debian's essential package perl-base."""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from cli.commands import port_check
from cli.installing import Server
from connection.failure import CommandFailed
from proto import control_pb2

pytestmark = pytest.mark.root

# A host's name is the ID of a process in its network namespace.
SSH = """#!/bin/sh
[ "$1" != -G ] || exit
while [ "$1" != -- ]; do shift; done
exec nsenter --net="/proc/$2/ns/net" sh -c "$3"
"""
PERL = """#!/bin/sh
exec /usr/bin/perl -M'5; BEGIN { @INC = grep /perl-base/, @INC }' "$@"
"""
# Without the protocols, `th dport` would also match the checksum of some neighbour advertisements.
DROP_PORTS = "meta l4proto { tcp, udp } th dport 4789-7444 drop"
FIREWALL = f"table inet own {{ chain input {{ type filter hook input priority 0; {DROP_PORTS}; }}; }}"
PROVIDER = "table inet provider { chain output { type filter hook output priority 0; udp dport 4789 drop; }; }"
ADDRESSES = {4: ("10.99.0.1", "10.99.0.2", "24"), 6: ("fd10:99::1", "fd10:99::2", "64 nodad")}


def run(host: str, line: str) -> None:
    subprocess.run(["nsenter", f"--net=/proc/{host}/ns/net", "sh", "-ec", line], check=True, timeout=10)


@contextlib.contextmanager
def process(*command: str) -> Iterator[str]:
    """Yields the ID of a process once it has printed a line."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        try:
            assert child.stdout is not None and child.stdout.readline()
            yield str(child.pid)
        finally:
            child.kill()


@pytest.fixture
def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[str, str]]:
    for name, text in (("ssh", SSH), ("perl", PERL)):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    holder = ("unshare", "--net", "sh", "-c", "echo; exec cat")
    with process(*holder) as one, process(*holder) as two:
        run(one, f"ip link add eth0 type veth peer name eth0 netns {two}")
        for index, host in enumerate((one, two)):
            for family in ADDRESSES.values():
                run(host, f"ip address add {family[index]}/{family[2]} dev eth0")
            run(host, "ip link set lo up; ip link set eth0 up")
        yield one, two


def checker(hosts: tuple[str, str], version: int) -> Callable[[], None]:
    first, second = (Server(host, f"ssh://{host}", False, "", is_installed=False) for host in hosts)
    newcomers = [port_check.Newcomer(first, True, ADDRESSES[version][0]), port_check.Newcomer(second, True)]
    return lambda: port_check.check_new_cluster(newcomers, control_pb2.InitialiseRequest())


@pytest.mark.parametrize("version", ADDRESSES)
def test_only_what_is_dropped_between_the_hosts_counts_as_closed(
    hosts: tuple[str, str], version: int, capsys: pytest.CaptureFixture[str]
) -> None:
    one, two = hosts
    check = checker(hosts, version)
    for host in hosts:
        run(host, f"nft '{FIREWALL}'")
    check()
    assert "warning" not in capsys.readouterr().err
    run(one, f"nft '{PROVIDER}'")
    with pytest.raises(CommandFailed) as refused:
        check()
    lines = [line for line in str(refused.value).splitlines() if "does not reach" in line]
    assert lines == [f"{one} does not reach {two} at {ADDRESSES[version][1]} on UDP 4789"]


def test_a_port_in_use_is_refused(hosts: tuple[str, str]) -> None:
    listen = "$| = 1; $s = IO::Socket::INET->new(LocalPort => 7444, Listen => 1) or die; print qq(\\n); <STDIN>"
    with (
        process("nsenter", f"--net=/proc/{hosts[1]}/ns/net", "perl", "-MIO::Socket::INET", "-e", listen),
        pytest.raises(CommandFailed, match=f"check {hosts[1]}: another program listens on TCP 7444,"),
    ):
        checker(hosts, 4)()


def test_a_probe_that_cannot_run_is_a_warning(
    hosts: tuple[str, str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "perl").write_text("#!/bin/sh\necho packet socket: Operation not permitted; exit 1\n")
    checker(hosts, 4)()
    assert "were not checked: packet socket: Operation not permitted" in capsys.readouterr().err
