"""Contexts: files and their modes, the order of choice, and mutual TLS against a real server."""

from __future__ import annotations

import contextlib
import datetime
import json
import os
import socket
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from connection import contexts
from connection.cluster import Cluster
from connection.failure import CommandFailed
from connection.transport import addresses
from connection.transport.ssh import Destination
from connection.transport.targets import Target, choose_target
from proto import control_pb2
from proto.process import durable
from tests.cli.conftest import Ended
from tests.cli.control_server import ControlServer

PEM = {"certificate": b"cert", "key": b"key", "ca": b"ca"}


def issue(
    name: str, issuer: tuple[ec.EllipticCurvePrivateKey, x509.Certificate] | None = None
) -> tuple[ec.EllipticCurvePrivateKey, x509.Certificate]:
    """A key with a certificate for `name`: a CA without `issuer`."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    now = datetime.datetime.now(datetime.UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer[1].subject if issuer else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(minutes=1))
        .not_valid_after(now + datetime.timedelta(hours=1))
        .add_extension(x509.BasicConstraints(ca=issuer is None, path_length=None), critical=True)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
    )
    return key, builder.sign(issuer[0] if issuer else key, hashes.SHA256())


def pem(made: tuple[ec.EllipticCurvePrivateKey, x509.Certificate]) -> tuple[bytes, bytes]:
    private = made[0].private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return private, made[1].public_bytes(serialization.Encoding.PEM)


def test_files_are_private_and_a_second_cluster_gets_another_name(tmp_path: Path) -> None:
    folder = tmp_path / "config"
    assert contexts.add(contexts.read(folder), "prod", ["a:1"], PEM, "c1") == "prod"
    assert contexts.add(contexts.read(folder), "prod", ["b:1"], PEM, "c2") == "prod-2"
    assert contexts.add(contexts.read(folder), "prod", ["c:1"], PEM, "c1") == "prod"
    known = contexts.read(folder)
    assert (known.current, known.known["prod"].addresses) == ("prod", ["c:1"])
    for path in folder.rglob("*"):
        assert path.stat().st_mode & 0o777 == (0o700 if path.is_dir() else 0o600)


def test_a_key_that_others_can_read_is_refused(tmp_path: Path) -> None:
    contexts.add(contexts.read(tmp_path), "prod", ["a:1"], PEM)
    (tmp_path / "prod" / "key.pem").chmod(0o640)
    known = contexts.read(tmp_path)
    with pytest.raises(CommandFailed, match="chmod 600"):
        contexts.read_pem(known, known.known["prod"])


def test_flags_then_environment_then_current_context_then_the_hosts_socket(tmp_path: Path) -> None:
    base = {"FAIRWAY_CONFIG": str(tmp_path)}
    assert choose_target(None, None, base).socket == "/run/fairway/fairwayd.sock"
    contexts.add(contexts.read(tmp_path), "one", ["one:1"], PEM)
    contexts.add(contexts.read(tmp_path), "two", ["two:1"], PEM)
    assert choose_target(None, None, base).addresses == ["one:1"]
    assert choose_target(None, None, {**base, "FAIRWAY_CONTEXT": "two"}).addresses == ["two:1"]
    both = {**base, "FAIRWAY_CONTEXT": "two", "FAIRWAY_SOCKET": "/s"}
    assert choose_target(None, None, both).socket == "/s"
    assert choose_target("one", None, both).addresses == ["one:1"]
    assert choose_target("one", "/t", both).socket == "/t"
    with pytest.raises(CommandFailed, match="no such context"):
        choose_target("three", None, base)


def test_context_commands(fairway: Callable[..., Ended], tmp_path: Path) -> None:
    contexts.add(contexts.read(tmp_path / "config"), "prod", ["127.0.0.1:1"], PEM, "c")
    exported = fairway("context", "export", "prod").out
    assert json.loads(exported)["pem"]["key"] == "key"
    (tmp_path / "prod.json").write_text(exported)
    assert fairway("context", "import", str(tmp_path / "prod.json"), "--name", "copy").code == 0
    assert fairway("context", "use", "copy").code == 0
    assert [line.split()[:2] for line in fairway("context", "ls").out.splitlines()[1:]] == [
        ["*", "copy"],
        ["prod", "127.0.0.1:1"],
    ]
    assert fairway("context", "rm", "copy").code == 0
    assert fairway("context", "ls", "-q").out == "prod\n"
    assert fairway("context", "use", "--none").code == 0
    assert fairway("context", "use", "gone").code == 1


def test_a_broken_file_is_said(fairway: Callable[..., Ended], tmp_path: Path) -> None:
    (tmp_path / "config").mkdir()
    (tmp_path / "config" / "contexts.json").write_text("{")
    ended = fairway("ls")
    assert (ended.code, "correct the file" in ended.err) == (1, True)


def test_mutual_tls_and_the_next_address(fairway: Callable[..., Ended], tmp_path: Path) -> None:
    authority, foreign = issue("ca"), issue("other ca")
    tls = grpc.ssl_server_credentials([pem(issue("api.fairway", authority))], pem(authority)[1], True)
    server = ControlServer(tmp_path / "tls.sock", tls)
    server.on("ListApps", control_pb2.ListAppsReply())
    try:
        with socket.socket() as unused:  # bound and not listening: refuses
            unused.bind(("127.0.0.1", 0))
            places = [f"127.0.0.1:{unused.getsockname()[1]}", f"127.0.0.1:{server.port}"]
            for name, trusted in (("good", authority), ("bad", foreign)):
                key, certificate = pem(issue("admin", trusted))
                files = {"key": key, "certificate": certificate, "ca": pem(trusted)[1]}
                contexts.add(contexts.read(tmp_path / "config"), name, places, files)
            assert fairway("--context", "good", "ls").code == 0
            ended = fairway("--context", "bad", "ls")
            assert ended.code == 3
            assert "another cluster" in ended.err
    finally:
        server.stop()


def test_a_crash_at_any_write_leaves_a_matching_key_and_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    new, write = {kind: text + b" 2" for kind, text in PEM.items()}, durable.write
    for writes in range(4):
        folder = tmp_path / str(writes)
        contexts.add(contexts.read(folder), "prod", ["a:1"], PEM)
        known, left = contexts.read(folder), [write] * writes
        with monkeypatch.context() as patch, pytest.raises(IndexError):
            patch.setattr(durable, "write", lambda path, data, left=left: left.pop()(path, data))
            contexts.replace_pem(known, known.find("prod"), new)
        expected = new if writes else PEM
        assert contexts.read_pem(known, known.find("prod")) == expected
        assert {kind: (folder / f"prod/{kind}.pem").read_bytes() for kind in PEM} == expected


def test_concurrent_changes_are_all_kept(tmp_path: Path) -> None:
    before = contexts.read(tmp_path)
    with ThreadPoolExecutor(4) as pool:
        names = set(pool.map(lambda number: contexts.add(before, f"c{number}", ["a:1"], PEM), range(8)))
    assert contexts.read(tmp_path).known.keys() == names


def test_learning_voters_keeps_a_linked_file_and_the_keys_that_released_versions_know(tmp_path: Path) -> None:
    folder, dotfile = tmp_path / "config", tmp_path / "dotfile"
    contexts.add(contexts.read(folder), "prod", ["balancer:1"], PEM)
    (folder / "contexts.json").rename(dotfile)
    (folder / "contexts.json").symlink_to(dotfile)
    contexts.learn_addresses(folder, "prod", PEM, "balancer:1", ["a:1", "b:1"])
    contexts.learn_addresses(folder, "prod", PEM, "balancer:1", ["b:1", "c:1"])
    written = json.loads(dotfile.read_text())["contexts"]["prod"]
    assert written["addresses"] == ["balancer:1", "b:1", "c:1"]
    assert written.keys() == {"addresses", "certificate", "key", "ca", "cluster_id"}


def test_the_address_that_works_stays_when_the_voters_move_to_others(tmp_path: Path) -> None:
    contexts.add(contexts.read(tmp_path), "prod", ["public-a:1", "public-b:1"], PEM, "", ["public-a:1", "public-b:1"])
    contexts.learn_addresses(tmp_path, "prod", PEM, "public-b:1", ["private-a:1", "private-b:1"])
    assert contexts.read(tmp_path).find("prod").addresses == ["public-b:1", "private-a:1", "private-b:1"]


def test_root_does_not_rewrite_the_files_of_a_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    contexts.add(contexts.read(tmp_path), "prod", ["a:1"], PEM)
    monkeypatch.setattr(os, "geteuid", lambda: tmp_path.stat().st_uid + 1)
    contexts.learn_addresses(tmp_path, "prod", PEM, "a:1", ["a:1", "b:1"])
    assert contexts.read(tmp_path).find("prod").addresses == ["a:1"]
    with pytest.raises(CommandFailed, match="another user"):
        contexts.require_renewable(tmp_path, "prod")


def test_a_silent_address_does_not_hold_up_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(addresses, "HEAD_START_S", 0.001)
    over = threading.Event()
    results = addresses.race(["silent", "good"], lambda place: place == "good" or over.wait())
    try:
        assert next(results) == ("good", None)
    finally:
        over.set()
    assert list(results) == [("silent", None)]


@pytest.mark.parametrize(
    "url",
    [
        "ssh://",
        "ssh://-oOption=x",
        "ssh://anna@-host",
        "ssh://-l@host",
        "ssh://anna:secret@host",
        "ssh://host:0",
        "ssh://host:70000",
        "ssh://two words",
        "ssh://host/a;b",
        "host",
    ],
)
def test_a_bad_ssh_url_is_refused(fairway: Callable[..., Ended], url: str) -> None:
    ended = fairway("context", "add", "prod", url)
    assert (ended.code, "write ssh://" in ended.err, "secret" in ended.err) == (2, True, False)


def test_ssh_urls_are_read_as_ssh_reads_them() -> None:
    assert Destination.parse("ssh://my_alias/") == Destination("my_alias")
    assert Destination.parse("ssh://a@corp@[::1]:2222/run/f.sock") == Destination("::1", "a@corp", 2222, "/run/f.sock")


def test_ssh_contexts_are_stored_and_copied(
    fairway: Callable[..., Ended], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert fairway("context", "add", "prod", "ssh://anna@127.0.0.1:1").code == 0
    assert "exists already" in fairway("context", "add", "prod", "ssh://127.0.0.1:1").err
    assert fairway("context", "update", "prod", "--add-address", "127.0.0.1:1").code == 2
    assert "at least one" in fairway("context", "update", "prod", "--remove-address", "ssh://anna@127.0.0.1:1").err
    (tmp_path / "prod.json").write_text(fairway("context", "export", "prod").out, "utf-16")  # as PowerShell saves it
    assert fairway("context", "import", str(tmp_path / "prod.json"), "--name", "copy").code == 0
    assert fairway("context", "ls").out.splitlines()[1].split() == ["copy", "ssh://anna@127.0.0.1:1", "-"]
    for command in ("ls", "check"):
        ended = fairway("--context", "copy", command)
        assert (ended.code, "install OpenSSH" in ended.err) == (3, True)


@pytest.fixture(params=["unix", "windows"])
def either_tunnel(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("connection.transport.ssh.ON_WINDOWS", request.param == "windows")


def fake_ssh(folder: Path, monkeypatch: pytest.MonkeyPatch, script: str) -> None:
    (folder / "ssh").write_text(f'#!/bin/sh\n[ "$1" != -G ] || exit\n{script}\n')
    (folder / "ssh").chmod(0o700)
    monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        ("echo there is no command >&2; exit 2", "too old for ssh contexts"),
        ("echo Please log in as ec2-user; exit 142", "Please log in as ec2-user"),
        ("exec yes", "login scripts print more than"),
        (r"printf '\0fairway dial-stdio 1\0'; head -c 1 >/dev/null; echo Broken pipe >&2", "was closed (Broken pipe)"),
    ],
)
@pytest.mark.usefixtures("either_tunnel")
def test_an_ssh_session_that_goes_wrong_says_why(
    fairway: Callable[..., Ended], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, cause: str
) -> None:
    fake_ssh(tmp_path, monkeypatch, script)
    monkeypatch.setenv("FAIRWAY_CONTEXT", "ssh://host")
    ended = fairway("ls")
    assert ended.code == 3 and cause in ended.err, ended.err


@pytest.mark.usefixtures("either_tunnel")
def test_ssh_goes_on_to_the_next_host_and_logs_in_again_after_a_restart(
    server: ControlServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = f'case "$*" in *down*) exit 255;; esac; exec {sys.executable} -m cli.main context dial-stdio'
    fake_ssh(tmp_path, monkeypatch, script)
    reply = control_pb2.ListAppsReply()
    server.on("ListApps", reply)
    with contextlib.closing(Cluster(Target(addresses=["ssh://down", "ssh://up"]))) as cluster:
        assert cluster.read("list").ListApps(control_pb2.ListAppsRequest()) == reply
        server.stop()
        restarted = ControlServer(server.socket)
        restarted.on("ListApps", reply)
        try:
            assert cluster.read("list").ListApps(control_pb2.ListAppsRequest()) == reply
        finally:
            restarted.stop()
