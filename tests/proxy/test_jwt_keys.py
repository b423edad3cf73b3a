"""Keys from a real HTTPS server reach a real Envoy as the leader would store them."""

from __future__ import annotations

import base64
import http.server
import ipaddress
import json
import ssl
from functools import partial

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID
from joserfc import jwk, jwt

from daemon.network.ingress.jwt_keys.controller import ANSWER_BYTES_MAX, check_with_envoy, fetch_keys
from daemon.node.errors import Refused
from daemon.node.identity.keys import new_private_key, private_key_pem
from proto.http_pb2 import JwtAuth
from proto.process import clock
from spec.http.auth import key_set_name
from spec.webhooks import address_problem
from tests.trio_threads import run_in_namespace

pytestmark = pytest.mark.root
ADDRESS = "192.0.2.9"
URL = f"https://{ADDRESS}:9443/keys?p=1"
RSA, EC = jwk.RSAKey.generate_key(2048, {"kid": "rsa"}), jwk.ECKey.generate_key("P-256", {"kid": "ec"})


class KeyServer(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        status, body = self.server.answer
        self.send_response(status)
        self.send_header("Location", URL)
        self.end_headers()
        self.wfile.write(body.encode() if isinstance(body, str) else json.dumps(body).encode())

    def log_message(self, *_):
        pass


@pytest.fixture
def fetch(lone, tmp_path):
    key, names = new_private_key(), (x509.IPAddress(ipaddress.ip_address(ADDRESS)),)
    usage = (ExtendedKeyUsageOID.SERVER_AUTH,)
    leaf = lone.authority.sign_leaf("keys", key.public_key(), names, usage, clock.unix_ms(), 1)
    (tmp_path / "pem").write_bytes(leaf + private_key_pem(key))
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(tmp_path / "pem")

    def secured(connection, *more):
        try:
            with tls.wrap_socket(connection, server_side=True) as wrapped:
                KeyServer(wrapped, *more)
        except OSError:  # the client does not trust it, or has read enough
            pass

    def fetched(body, status=200, url=URL, ca=None, guard=address_problem):
        server.answer = status, body
        trusted = lone.ca.read_text() if ca is None else ca
        return run_in_namespace(lone.namespace, partial(fetch_keys, url, trusted, guard))

    with lone.backend(secured, port=9443) as server:
        yield fetched


def statuses(lone, keys: str) -> list[int]:
    """For tokens of RSA and EC."""
    route = {"hosts": "site.test", "auth": {"jwt": {"url": URL, "issuer": "us"}}}
    lone.deploy(
        {"web": {"port": 8000, "routes": [route]}}, key_sets={("default", key_set_name(JwtAuth(url=URL))): keys}
    )
    tokens = [
        jwt.encode({"alg": alg, "kid": key.kid}, {"iss": "us"}, key) for alg, key in (("RS256", RSA), ("ES256", EC))
    ]
    return [lone.get("/", headers={"Authorization": f"Bearer {each}"}).status for each in tokens]


def test_keys_rotate_and_without_any_the_route_is_closed(lone, fetch):
    for served, expected in (([], [503, 503]), ([RSA], [200, 401]), ([RSA, EC], [200, 200]), ([EC], [401, 200])):
        assert statuses(lone, fetch({"keys": [each.as_dict(private=False) for each in served]})) == expected


def test_keys_that_the_proxy_cannot_use_do_not_spoil_the_others(lone, fetch):
    rsa, ec = RSA.as_dict(private=False), EC.as_dict(private=True)
    padded = base64.b64encode(b"\0" + base64.urlsafe_b64decode(f"{rsa['n']}==")).decode()
    odd = [
        *(rsa | more for more in ({"use": "enc"}, {"alg": "RSA-OAEP"}, {"n": "AQAB"}, {"e": "BQ"}, {"kid": 1})),
        *(ec | more for more in ({"alg": "ES512"}, {"x": ec["y"]}, {"crv": "P-192"})),
        *(jwk.OKPKey.generate_key("X25519").as_dict(), {"kty": "oct", "k": "c2VjcmV0"}, {"kty": "AKP"}, None, "a"),
    ]
    keys = fetch("\ufeff" + json.dumps({"keys": [*odd, rsa | {"n": padded, "x5c": ["a" * 9000]}, ec]}))
    assert len(json.loads(keys)["keys"]) == 2 and ec["d"] not in keys
    check_with_envoy(keys, lone.settings)
    assert statuses(lone, keys) == [200, 200]
    with pytest.raises(Refused, match="cannot use"):
        check_with_envoy('{"keys":[{"kty":"RSA"}]}', lone.settings)


def test_a_failure_is_named_and_quotes_no_answer(fetch):
    good = {"keys": [RSA.as_dict(private=False)]}
    for said, attempt in (
        ("not trusted .see auth.jwt.ca", lambda: fetch(good, ca="")),
        ("not trusted", lambda: fetch(good, url=URL.replace(ADDRESS, "192.0.2.10"))),
        ("cannot be reached", lambda: fetch(good, url=URL.replace("9443", "9"))),
        ("is closed", lambda: fetch(good, guard=lambda address: f"{address} is closed")),
        ("redirects", lambda: fetch(good, 302)),
        ("status 500", lambda: fetch("private", 500)),
        ("not a JSON Web Key Set", lambda: fetch("<html>private")),
        ("not a JSON Web Key Set", lambda: fetch(good | {"private": "a" * ANSWER_BYTES_MAX})),
        ("use the jwks_uri", lambda: fetch({"jwks_uri": "private"})),
    ):
        with pytest.raises(Refused, match=said) as refused:
            attempt()
        assert "private" not in refused.value.message


def test_the_service_gets_no_bearer_token_that_was_not_checked(lone):
    lone.serve({"auth": {"jwt": "keys"}}, secrets={"keys": json.dumps({"keys": [RSA.as_dict(private=False)]})})
    good, forged = jwt.encode({"alg": "RS256"}, {}, RSA), jwt.encode({"alg": "ES256"}, {}, EC)
    for scheme in ("Bearer ", "bearer ", "BEARER  "):
        assert lone.get("/", headers={"Authorization": scheme + good})["headers"]["authorization"] == f"Bearer {good}"
    for value in (f"bearer {forged}", f"Bearer\t{forged}", f"Bearer {good} {forged}", f"a {forged} Bearer {good}"):
        for path in ("/", f"/?access_token={good}"):
            reply = lone.get(path, headers={"Authorization": value})
            assert reply.status == 401 or "authorization" not in reply["headers"], value
    reply = lone.get(f"/?access_token={good}", headers={"Authorization": "Basic bearerA="})
    assert reply["headers"]["authorization"] == "Basic bearerA="
