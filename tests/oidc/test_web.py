"""The daemon's HTTP client against real servers on loopback."""

from __future__ import annotations

import contextlib
import http.server
import ipaddress
import os
import ssl
import subprocess
import threading

import pytest
import trio
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from daemon.access.oidc import http as web
from daemon.access.oidc.http import BODY_BYTES_MAX, Request, Web
from daemon.node.identity.certificates import CertificateAuthority
from daemon.node.identity.keys import new_private_key, private_key_pem
from proto.process import clock
from tests.simulated.contracts.signatures import assert_same_signatures
from tests.simulated.world.web import SimulatedWeb


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = bytes(BODY_BYTES_MAX + 1) if self.path == "/large" else self.path.encode()
        self.send_response(302 if self.path == "/moved" else 200)
        self.send_header("Location", "/elsewhere")
        self.end_headers()
        with contextlib.suppress(OSError):
            self.wfile.write(body)
        if self.path == "/endless":
            self.rfile.read(1)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def serving(tls=None):
    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.fixture(autouse=True)
def no_proxy_and_no_hurry(monkeypatch):
    monkeypatch.setattr(web, "REQUEST_S_MAX", 60)
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


def send(url, **fields):
    return trio.run(Web().send, Request(url, **fields))


def test_answers_are_bounded_and_redirects_are_not_followed(monkeypatch):
    with serving() as origin:
        assert send(f"{origin}/moved") == (302, b"/moved")
        with pytest.raises(OSError, match="larger than"):
            send(f"{origin}/large")
        monkeypatch.setattr(web, "REQUEST_S_MAX", 0.1)
        with pytest.raises(OSError, match="no answer within"):
            send(f"{origin}/endless")


def test_the_proxy_of_the_environment_is_used(monkeypatch):
    with serving() as proxy, serving() as origin:
        monkeypatch.setenv("HTTP_PROXY", proxy)
        assert send(f"{origin}/keys") == (200, f"{origin}/keys".encode())
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")
        assert send(f"{origin}/keys") == (200, b"/keys")


def test_a_private_ca_is_trusted_only_where_it_is_given(tmp_path):
    authority, key = CertificateAuthority.create("private", clock.unix_ms()), new_private_key()
    names, usages = (x509.IPAddress(ipaddress.ip_address("127.0.0.1")),), (ExtendedKeyUsageOID.SERVER_AUTH,)
    leaf = authority.sign_leaf("provider", key.public_key(), names, usages, clock.unix_ms(), 1)
    (tmp_path / "server.pem").write_bytes(leaf + private_key_pem(key))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "server.pem")
    with serving(tls) as origin:
        assert send(origin, ca_pem=authority.certificate_pem().decode())[0] == 200
        with pytest.raises(OSError, match="certificate verify failed"):
            send(origin)


def test_the_simulated_client_has_the_same_methods():
    assert_same_signatures(SimulatedWeb, Web)


def test_a_ca_without_key_usage_is_trusted_with_the_defaults_of_python_3_13(tmp_path, monkeypatch):
    def strict(*, default=ssl.create_default_context, **options):
        context = default(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict)
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"]
    leaf = ["-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "subjectAltName=IP:127.0.0.1"]
    for name, more in (("ca", []), ("server", leaf)):
        files = ["-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.pem"]
        subprocess.run([*new, *files, *more], cwd=tmp_path, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
    with serving(tls) as origin:
        assert send(origin, ca_pem=(tmp_path / "ca.pem").read_text())[0] == 200
