"""Certificate files as people have them are served so that a client that knows only the root accepts them."""

from __future__ import annotations

import base64
import ssl
import textwrap

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, pkcs7

from spec.http.files import _check_certificate
from tests.ingress.pem_files import FORMAT, MIDDLE, PEM, ROOT, make
from tests.proxy.lone import PROXY

pytestmark = pytest.mark.root

HOST = "site.test"
STRAY = make("another root", days=(-99, -9))
CURVE = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"


def trusted(site):
    text = base64.encodebytes(site.certificate.public_bytes(Encoding.DER) + bytes.fromhex("3000")).decode()
    return f"-----BEGIN TRUSTED CERTIFICATE-----\n{text}-----END TRUSTED CERTIFICATE-----\n"


FILES = {
    "root first": lambda site: ROOT.pem + MIDDLE.pem + site.pem + site.key(),
    "key first, twice": lambda site: 2 * (site.key() + MIDDLE.pem + site.pem),
    "stray root": lambda site: STRAY.pem + site.pem + ROOT.pem + MIDDLE.pem + site.key(),
    "key of the CA too": lambda site: MIDDLE.pem + MIDDLE.key() + site.pem + site.key(),
    "predecessor first": lambda site: make(HOST, MIDDLE).pem + site.pem + MIDDLE.pem + site.key(),
    "renewal appended": lambda site: "".join(
        [make(site.name, MIDDLE, (-99, -9), site.private).pem, MIDDLE.pem, site.key(), site.pem]
    ),
    "placeholder appended": lambda site: "".join(
        [site.pem, MIDDLE.pem, site.key(), make(site.name, None, (0, 999), site.private).pem]
    ),
    "other site with the same key": lambda site: "".join(
        [site.pem, make(HOST, MIDDLE, (0, 999), site.private).pem, MIDDLE.pem, site.key()]
    ),
    "from Windows": lambda site: "".join(f"\ufeff{each}" for each in (MIDDLE.pem, site.pem, site.key())).replace(
        "\n", "\r\n"
    ),
    "from PKCS 12": lambda site: "Bag Attributes\n  friendlyName: a-b\n".join(["", MIDDLE.pem, site.pem, site.key()]),
    "from ecparam": lambda site: CURVE + site.key(FORMAT.TraditionalOpenSSL) + site.pem + MIDDLE.pem,
    "no last line break": lambda site: site.pem.strip() + MIDDLE.pem.strip() + site.key().strip(),
    "indented": lambda site: textwrap.indent(site.pem + MIDDLE.pem + site.key(), "  "),
    "escaped": lambda site: (site.pem + MIDDLE.pem + site.key()).replace("\n", "\\n"),
    "trusted": lambda site: trusted(site) + MIDDLE.pem + site.key(),
    "PKCS 7": lambda site: (
        pkcs7.serialize_certificates([MIDDLE.certificate, site.certificate], PEM).decode() + site.key()
    ),
}
KEYS = {
    "RSA": lambda: rsa.generate_private_key(65537, 2048),
    "P-384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "P-521": lambda: ec.generate_private_key(ec.SECP521R1()),
}


def test_all_are_served(lone):
    sites = {
        f"{number}.{HOST}": (name, make(f"{number}.{HOST}", MIDDLE, key=KEYS.get(name, lambda: None)()))
        for number, name in enumerate([*FILES, *KEYS])
    }
    traditional = FILES["from ecparam"]
    secrets = {host: FILES.get(name, traditional)(site) for host, (name, site) in sites.items()}
    lone.serve(*({"hosts": host, "tls": {"certificate": host}} for host in sites), secrets=secrets)
    trust = ssl.create_default_context(cadata=ROOT.pem)
    trust.verify_flags = ssl.VERIFY_DEFAULT
    for host, (name, site) in sites.items():
        with trust.wrap_socket(lone.dial(PROXY, 443), server_hostname=host) as connection:
            assert connection.getpeercert(True) == site.certificate.public_bytes(Encoding.DER), name


def test_the_chain_is_sent_in_order_without_a_stray_root(lone):
    site = make(HOST, MIDDLE)
    lone.serve(
        {"tls": {"certificate": "chain", "key": "key"}},
        secrets={"chain": site.pem + STRAY.pem + ROOT.pem + MIDDLE.pem, "key": site.key()},
    )
    shown = lone.run("openssl", "s_client", "-connect", f"{PROXY}:443", "-servername", HOST, "-showcerts", input="")
    assert shown.index(site.pem) < shown.index(MIDDLE.pem) < shown.index(ROOT.pem)
    assert STRAY.pem not in shown


def test_what_cannot_be_served_is_refused_with_its_cause():
    site = make(HOST, MIDDLE)
    weak = (
        rsa.generate_private_key(65537, 1024),
        ed25519.Ed25519PrivateKey.generate(),
        ec.generate_private_key(ec.SECP256K1()),
    )
    for content, said in [
        *(
            (each.pem + each.key(), "the key must be RSA with at least 2048")
            for each in (make(HOST, MIDDLE, key=key) for key in weak)
        ),
        (site.pem + site.key(passphrase=b"x"), "without a passphrase"),
        (site.pem + site.key(FORMAT.TraditionalOpenSSL, b"x"), "without a passphrase"),
        (site.pem[:90] + site.pem[150:] + site.key(), "damaged"),
        (site.certificate.public_bytes(Encoding.DER), "convert DER"),
    ]:
        with pytest.raises(ValueError, match=said):
            _check_certificate([HOST], content if isinstance(content, bytes) else content.encode())
