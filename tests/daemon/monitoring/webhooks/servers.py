"""A real HTTP server and a real SMTP server that keep what they get.

As a program, `servers.py ADDRESS FOLDER` runs both until its input ends, and prints a line of JSON for each message.
"""

from __future__ import annotations

import contextlib
import datetime
import email
import ipaddress
import json
import logging
import socket
import socketserver
import ssl
import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from email import policy
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

USER, PASSWORD = "alerts@example.com", "pässword #1"
HTTP_PORT, SMTP_PORT = 8199, 2587  # of the program


def private_tls(address: str, folder: Path) -> tuple[ssl.SSLContext, str]:
    """A server's context, and the certificate that its clients must trust."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    name, day = x509.Name.from_rfc4514_string("CN=receiver"), datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(address))]), False)
    pem = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    form = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (folder / "server.pem").write_bytes(pem + key.private_bytes(*form))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "server.pem")
    return context, pem.decode()


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@dataclass(frozen=True)
class Got:
    method: str
    path: str
    headers: Any
    body: bytes


@contextlib.contextmanager
def http_server(
    answer: Callable[[Got], tuple[int, dict[str, str], bytes]],
    address: str = "127.0.0.1",
    port: int = 0,
    tls: ssl.SSLContext | None = None,
) -> Iterator[str]:
    """Gives its URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"] or 0))
            status, headers, said = answer(Got(self.command, self.path, self.headers, body))
            self.send_response(status)
            for header in headers.items():
                self.send_header(*header)
            self.end_headers()
            with contextlib.suppress(OSError):
                self.wfile.write(said)

        def do_GET(self) -> None:
            self.do_POST()

        def log_message(self, *_: Any) -> None:
            pass

    class Server(HTTPServer):
        def server_bind(self) -> None:  # without looking up its own name
            socketserver.TCPServer.server_bind(self)

    with Server((address, port), Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"{'https' if tls else 'http'}://{address}:{server.socket.getsockname()[1]}"
        finally:
            server.shutdown()
            thread.join()


class Mailbox:
    """Refuses recipients that begin with "nobody", and puts off those that begin with "later"."""

    def __init__(self, keep: Callable[[Any], None] | None = None) -> None:
        self.mails: list[Any] = []
        self.logins: list[tuple[str, bytes]] = []
        self.port = 0
        self._keep = keep or self.mails.append

    def authenticate(self, _server: Any, _session: Any, _envelope: Any, mechanism: str, given: Any) -> AuthResult:
        self.logins.append((mechanism, given.password))
        return AuthResult(success=(given.login, given.password) == (USER.encode(), PASSWORD.encode()), handled=False)

    async def handle_RCPT(self, _server: Any, _session: Any, envelope: Any, address: str, _options: Any) -> str:
        if address.startswith(("nobody", "later")):
            return "550 5.1.1 no such user" if address.startswith("nobody") else "451 4.7.1 greylisted"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server: Any, session: Any, envelope: Any) -> str:
        mail = email.message_from_bytes(envelope.content, policy=policy.default)
        mail.recipients, mail.raw, mail.hello = envelope.rcpt_tos, envelope.content, session.host_name
        self._keep(mail)
        return "250 queued as 1"


@contextlib.contextmanager
def smtp_server(box: Mailbox, address: str = "127.0.0.1", port: int = 0, **options: Any) -> Iterator[Mailbox]:
    """`options`: of aiosmtpd's Controller."""
    logging.getLogger("mail.log").setLevel(logging.CRITICAL)
    box.port = port or free_port()
    controller = Controller(box, address, box.port, server_hostname="mail", authenticator=box.authenticate, **options)
    controller.start()
    try:
        yield box
    finally:
        controller.stop()


def main(address: str, folder: Path) -> None:
    def say(**fields: Any) -> None:
        sys.stdout.write(json.dumps(fields) + "\n")
        sys.stdout.flush()

    def answer(got: Got) -> tuple[int, dict[str, str], bytes]:
        say(to=got.path[1:], text=json.loads(got.body)["text"] if got.body else "")
        return 200, {}, b"ok"

    tls, pem = private_tls(address, folder)
    box = Mailbox(lambda mail: say(to="mail", text=f"{mail['Subject']}\n{mail.get_content()}"))
    with (
        http_server(answer, address, HTTP_PORT),
        smtp_server(box, address, SMTP_PORT, tls_context=tls, require_starttls=True, auth_required=True),
    ):
        say(to="ca", text=pem)
        sys.stdin.read()


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
