"""Certificates as people get them from a CA: a root, an intermediate, and sites with any key and dates."""

from __future__ import annotations

import datetime
from dataclasses import dataclass
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from proto.process import clock

PEM, FORMAT = serialization.Encoding.PEM, serialization.PrivateFormat


@dataclass
class Made:
    certificate: x509.Certificate
    private: Any

    @property
    def pem(self) -> str:
        return self.certificate.public_bytes(PEM).decode()

    @property
    def name(self) -> str:
        return self.certificate.subject.rfc4514_string().removeprefix("CN=")

    def key(self, form=FORMAT.PKCS8, passphrase=b"") -> str:
        lock = serialization.BestAvailableEncryption(passphrase) if passphrase else serialization.NoEncryption()
        return self.private.private_bytes(PEM, form, lock).decode()


def make(name, signer=None, days=(-1, 89), key=None, now_s=None) -> Made:
    """A site if the name has a dot, and else a CA. `days`: its start and end, from now."""
    key, subject = key or ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(f"CN={name}")
    start, end = (
        datetime.datetime.fromtimestamp((now_s or clock.unix_s()) + day * 86_400, datetime.UTC) for day in days
    )
    issuer = signer.certificate.subject if signer else subject
    built = x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number(), start, end)
    kind = x509.SubjectAlternativeName([x509.DNSName(name)]) if "." in name else x509.BasicConstraints(True, None)
    return Made(
        built.add_extension(kind, "." not in name).sign(signer.private if signer else key, hashes.SHA256()), key
    )


ROOT = make("root", days=(-9000, 9000))
MIDDLE = make("intermediate", ROOT, days=(-9000, 9000))
