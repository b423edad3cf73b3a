"""Each port behind a route has its own protocol, with or without TLS."""

from __future__ import annotations

import datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from daemon.node.identity.certificates import certificate_pem
from tests.ingress.authorities import own_pem
from tests.net.world import wait_until
from tests.proxy.echo import Echo, read_fields
from tests.proxy.servers import METHOD, Lines, grpc_server, with_tls

pytestmark = pytest.mark.root
TLS_PORT = 8443


def test_a_grpc_service_has_a_second_port_with_http_1(lone):
    second = {"hosts": "dashboard.test", "port": 8000}
    lone.serve(second, second | {"path": "/own", "protocol": "http"}, port=9000, protocol="grpc")
    assert lone.get("http://dashboard.test/own")["version"] == "HTTP/1.1"
    assert lone.get("http://dashboard.test/").status == 502  # the protocol of the service, as before


@pytest.mark.parametrize(
    "keys", [{"protocol": "grpc"}, *({"protocol": each, "backend_tls": {"ca": "ca"}} for each in ("h2", "grpc"))]
)
def test_an_http_service_has_a_second_port_with_grpc(lone, keys):
    with grpc_server(lone, 9000, "web" if "backend_tls" in keys else ""):
        lone.serve({"port": 9000, "grpc_web": True, **keys}, configs={"ca": lone.ca.read_text()})
        reply = lone.get(METHOD, "POST", {"content-type": "application/grpc-web"}, b"\0\0\0\0\2hi")
    assert reply.body.startswith(b"\0\0\0\0\2hi") and b"grpc-status:0" in reply.body


def test_the_certificate_of_a_backend_is_verified_unless_the_route_says_otherwise(lone):
    cases = {
        "named": ({"ca": "ca", "server_name": "a.inner.test"}, 200),
        "unverified": ({"verify": False}, 200),
        "bundle": ({"ca": "bundle", "server_name": "b.inner.test"}, 200),
        "other-name": ({"ca": "ca"}, 503),
        "too-deep": ({"ca": "ca", "server_name": "a.b.inner.test"}, 503),
        "other-ca": ({"ca": "other", "server_name": "a.inner.test"}, 503),
        "public": ({"server_name": "a.inner.test"}, 503),
    }
    routes = [{"path": f"/{name}", "protocol": "https", "backend_tls": tls} for name, (tls, _) in cases.items()]
    ca, other, seen = lone.ca.read_text(), own_pem("a.inner.test"), []
    bundle = f"# ours\n{other}{ca}".replace("\n", "\r\n").encode("utf-8-sig")
    with lone.backend(with_tls(lone, Echo, "*.inner.test", seen), TLS_PORT):
        lone.serve(*routes, port=TLS_PORT, configs={"ca": ca, "other": other, "bundle": bundle})
        assert {name: lone.get(f"/{name}").status for name in cases} == {name: to for name, (_, to) in cases.items()}
        assert seen[:3] == ["a.inner.test", "web", "b.inner.test"]
        assert lone.get("/named")["headers"]["host"] == "site.test"


def test_backends_and_mirrors_have_their_own_protocol_or_that_of_their_service(lone):
    seen = []
    own = {"service": "plain", "port": TLS_PORT, "protocol": "https"}
    routes = [
        {"path": "/inherited", "backends": ["secure"]},
        {"path": "/off", "backends": [{"service": "secure", "port": 8000, "protocol": "http"}]},
        {"path": "/own", "backends": [own | {"backend_tls": {"verify": False}}]},
        {"path": "/copied", "mirrors": [own | {"backend_tls": {"verify": False, "server_name": "copy.test"}}]},
    ]
    secure = {"port": TLS_PORT, "protocol": "https", "backend_tls": {"ca": "ca"}}
    with lone.backend(with_tls(lone, Echo, "secure", seen), TLS_PORT):
        lone.deploy({"plain": {"port": 8000, "routes": routes}, "secure": secure}, configs={"ca": lone.ca.read_text()})
        assert [lone.get(each["path"])["address"][1] for each in routes] == [TLS_PORT, 8000, TLS_PORT, 8000]
        wait_until(lambda: seen == ["secure", "plain", "copy.test"], "the copy arrives")


def certificate(name, key, issuer=None, is_ca=False):
    """`issuer`: its certificate and key; none: self-signed."""
    subject, now = x509.Name.from_rfc4514_string(f"CN={name}"), datetime.datetime.now(datetime.UTC)
    signer, day = issuer[1] if issuer else key, datetime.timedelta(1)
    made = x509.CertificateBuilder(
        issuer[0].subject if issuer else subject,
        subject,
        key.public_key(),
        x509.random_serial_number(),
        now - day,
        now + day,
    )
    made = made.add_extension(x509.BasicConstraints(is_ca, None), critical=True)
    made = made.add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
    return made.sign(signer, None if isinstance(signer, ed25519.Ed25519PrivateKey) else hashes.SHA256()), key


def status_with(lone, shown, trusted):
    pem = certificate_pem(shown[0]) + shown[1].private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    with lone.backend(with_tls(lone, Echo, "", pem=pem), TLS_PORT):
        lone.serve({}, port=TLS_PORT, backend_tls={"ca": "ca"}, configs={"ca": certificate_pem(trusted[0])})
        return lone.get("/").status


KEYS = {
    "P-384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "P-521": lambda: ec.generate_private_key(ec.SECP521R1()),
    "Ed25519": ed25519.Ed25519PrivateKey.generate,
    "RSA": lambda: rsa.generate_private_key(65537, 2048),
}


@pytest.mark.release
@pytest.mark.parametrize("kind", KEYS)
def test_a_self_signed_certificate_of_any_usual_kind_is_its_own_ca(lone, kind):
    own = certificate("web", KEYS[kind]())
    assert status_with(lone, own, own) == 200


def test_an_intermediate_ca_or_the_certificate_itself_may_be_trusted(lone):
    new_key = KEYS["P-384"]
    between = certificate("between", new_key(), certificate("root", new_key(), is_ca=True), is_ca=True)
    leaf, sibling = (certificate("web", new_key(), between) for _ in range(2))
    assert [status_with(lone, leaf, trusted) for trusted in (between, leaf, sibling)] == [200, 200, 503]


def test_a_websocket_reaches_an_https_backend(lone):
    class Upgrading(Lines):
        def handle(self):
            self.rfile.readline()
            read_fields(self.rfile)
            self.wfile.write(b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
            self.wfile.write(self.rfile.readline())

    with lone.backend(with_tls(lone, Upgrading, "web"), TLS_PORT):
        lone.serve({}, port=TLS_PORT, backend_tls={"verify": False})
        with lone.connect() as connection:
            connection.sendall(
                b"GET / HTTP/1.1\r\nHost: site.test\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
            )
            assert connection.recv(4096).startswith(b"HTTP/1.1 101")
            connection.sendall(b"hello\n")
            assert connection.recv(100) == b"hello\n"
