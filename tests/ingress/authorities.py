"""Certificate authorities on the lab's client: Pebble, a front for it that gives renewal advice, and an own CA."""

from __future__ import annotations

import contextlib
import datetime
import http.client
import http.server
import ipaddress
import json
import os
import socketserver
import ssl
import subprocess
import threading

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from daemon.network.ingress.certificates.issuing import server_certificate
from daemon.node.identity.certificates import CertificateAuthority
from daemon.node.identity.keys import new_private_key, private_key_pem
from proto.process import clock

OWN = CertificateAuthority.create("of the tests", clock.unix_ms())
TRUST_OWN = ssl.create_default_context(cadata=OWN.certificate_pem().decode())
LIFETIME_SECONDS = 6 * 86_400


def own_pem(host):
    return b"".join(server_certificate(OWN, host, clock.unix_ms())).decode()


class Pebble:
    """`advice` answers questions about renewal, one each, in days from now; then always 4."""

    def __init__(self, edge, stack: contextlib.ExitStack):
        self.edge, self.address, self.advice = edge, edge.lab.address("client"), []
        key, names = new_private_key(), (x509.IPAddress(ipaddress.ip_address(self.address)),)
        self.pem, settings = edge.folder / "pebble.pem", edge.folder / "pebble.json"
        leaf = OWN.sign_leaf("pebble", key.public_key(), names, (ExtendedKeyUsageOID.SERVER_AUTH,), clock.unix_ms(), 1)
        self.pem.write_bytes(leaf + private_key_pem(key))
        own = {"certificate": str(self.pem), "privateKey": str(self.pem), "certificateValidityPeriod": LIFETIME_SECONDS}
        ports = {"listenAddress": ":14000", "managementListenAddress": ":15000", "httpPort": 80, "tlsPort": 443}
        settings.write_text(json.dumps({"pebble": own | ports}))
        steady = {"PATH": os.defpath, "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"}
        for command in (
            ["pebble-challtestsrv", "-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="],
            ["pebble", "-config", str(settings), "-dnsserver", "127.0.0.1:8053"],
        ):
            process = stack.enter_context(edge.lab.popen("client", command, env=steady, stdout=subprocess.DEVNULL))
            stack.callback(process.kill)
        edge.until(
            lambda: self.ask(14000, "/dir") and self.ask(15000, "/roots/0") and not self.resolve("a.test", "host-1"),
            "Pebble is up",
        )
        self.trust = ssl.create_default_context(cadata=self.ask(15000, "/roots/0").decode())
        self._serve_advice(stack)

    def ask(self, port, path, body=None):
        plain = http.client.HTTPConnection(self.address, port, timeout=30)
        with contextlib.closing(
            plain if body else http.client.HTTPSConnection(self.address, port, timeout=30, context=TRUST_OWN)
        ) as connection:
            self.edge.inside(connection.connect)
            connection.request("POST" if body else "GET", path, body and json.dumps(body))
            return connection.getresponse().read()

    def resolve(self, name, host):
        return self.ask(8055, "/add-a", {"host": name, "addresses": [self.edge.lab.address(host)]})

    def issuer(self, name, *options, advises=False):
        directory = f"https://{self.address}:{14001 if advises else 14000}/dir"
        self.edge.cluster.fairway("issuer", "rm", name, ok=False)
        self.edge.cluster.fairway(
            "issuer", "create", name, "--directory", directory, f"--ca={OWN.certificate_pem().decode()}", *options
        )

    def _serve_advice(self, stack):
        directory, advice = (
            json.loads(self.ask(14000, "/dir")) | {"renewalInfo": f"https://{self.address}:14001/ari"},
            self.advice,
        )

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                told = directory
                if self.path != "/dir":
                    start = datetime.datetime.now(datetime.UTC) + datetime.timedelta(advice.pop() if advice else 4)
                    told = {
                        "suggestedWindow": {
                            "start": start.isoformat(),
                            "end": (start + datetime.timedelta(hours=1)).isoformat(),
                        }
                    }
                body = json.dumps(told)
                self.wfile.write(f"HTTP/1.0 200 OK\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())

        server = stack.enter_context(self.edge.inside(lambda: socketserver.TCPServer((self.address, 14001), Handler)))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.pem)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        stack.callback(server.shutdown)
