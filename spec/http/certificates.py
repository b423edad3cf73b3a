"""Reads a route's certificate from secrets, orders its chain for TLS, and finds its validity period. Does no I/O.

Error messages never quote the content. `cryptography` is slow to load, so import this module only when there is a
certificate.
"""

from __future__ import annotations

import base64
import hashlib
import re
import textwrap
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key, pkcs7

from spec.http.pem import chain_and_key, pem_text

BLOCKS_MAX = 1000  # a whole bundle of public roots has about 150
KEYS_MAX = 8
KEPT_BYTES_MAX = 16 << 20  # size limit of the cache of bundles
RSA_BITS_MIN = 2048
_CURVES = (ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)
_BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 ]{1,40})-----([^-]+)-----END \1-----")
_UNREADABLE = (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension)


@dataclass(frozen=True)
class Bundle:
    """Holds a certificate that is ready to serve.

    `pem` contains the leaf certificate, its issuers and its key. `not_after_unix_ms` is the expiry of the leaf or of
    its intermediate issuer, whichever comes first.
    """

    pem: bytes
    names: frozenset[str]
    not_before_unix_ms: int
    not_after_unix_ms: int


# Cached by file digests, because they are needed whenever the proxy's configuration is rebuilt.
_cache: dict[tuple[bytes, ...], Bundle] = {}


def bundle_in(*contents: bytes) -> Bundle:
    """Builds a bundle from PEM blocks in any order, ignoring other text. Raises ValueError."""
    digests = tuple(hashlib.sha256(content).digest() for content in contents)
    if (bundle := _cache.get(digests)) is None:
        if sum(len(cached.pem) for cached in list(_cache.values())) > KEPT_BYTES_MAX:
            _cache.clear()
        bundle = _cache[digests] = _read(contents)
    return bundle


def served_pem(*contents: bytes) -> list[bytes]:
    """Returns the ordered PEM, or the raw files if invalid: a proxy must keep serving what older versions accepted."""
    try:
        return [bundle_in(*contents).pem]
    except ValueError:
        return list(contents)


def _read(contents: Sequence[bytes]) -> Bundle:
    blocks = list(dict.fromkeys(block for content in contents for block in _blocks(content)))
    if len(blocks) > BLOCKS_MAX:
        raise ValueError(f"has more than {BLOCKS_MAX} certificates and keys")
    try:
        certificates = list(dict.fromkeys(cert for block in blocks for cert in _certificates(*block)))
        issuers = {cert.issuer for cert in certificates if cert.issuer != cert.subject}
        leaves = sorted(filter(_names, certificates), key=lambda cert: cert.subject in issuers and _is_ca(cert))
    except _UNREADABLE:
        raise ValueError("has a certificate that is damaged") from None
    if not leaves:
        raise ValueError("has no certificate in PEM with subject alternative names")
    leaf, key_pem = _select_leaf_and_key(
        leaves, [_pem(*block) for block in blocks if block[0].endswith("PRIVATE KEY")][:KEYS_MAX]
    )
    chain = _chain(leaf, certificates)
    # Clients can bypass an expired cross-signed certificate further up the chain, but not the direct issuer.
    signers = [cert for cert in chain[1:] if cert.subject == leaf.issuer != cert.issuer]
    expiry = min(leaf.not_valid_after_utc, max(cert.not_valid_after_utc for cert in signers or [leaf]))
    pem = b"".join(cert.public_bytes(Encoding.PEM) for cert in chain) + key_pem
    return Bundle(pem, _names(leaf), int(leaf.not_valid_before_utc.timestamp()) * 1000, int(expiry.timestamp()) * 1000)


def check_certificate(hosts: Sequence[str], *contents: bytes) -> None:
    """Raises ValueError unless the files hold a usable certificate and key for all `hosts`."""
    certificate_names = bundle_in(*contents).names
    for host in hosts:
        if not certificate_names & {host, f"*.{host.partition('.')[2]}"}:
            raise ValueError(f"is not valid for {host}")


def is_in_order(*contents: bytes) -> bool:
    """Returns whether hosts older than 0.6.0, which do not reorder PEM blocks, can serve these files."""
    original = chain_and_key(*contents)
    ordered = chain_and_key(bundle_in(*contents).pem)
    if re.search(r"^[ \t]|----- +\S", "".join(original), re.MULTILINE):
        return False
    try:
        first, leaf = (x509.load_pem_x509_certificates(chain.encode())[0] for chain, _ in (original, ordered))
        return first == leaf and _public_key(original[1].encode()) == leaf.public_key()
    except _UNREADABLE:
        return False


def _blocks(content: bytes) -> Iterator[tuple[str, str]]:
    """Yields the label and base64 of each PEM block.

    Tolerates line breaks that were lost, indented or escaped on the way through variables and forms.
    """
    for match in _BLOCK.finditer(pem_text(content)):
        yield match[1], re.sub(r"\s|\\[rn]", "", match[2])


def _pem(label: str, text: str) -> bytes:
    return "\n".join([f"-----BEGIN {label}-----", *textwrap.wrap(text, 64), f"-----END {label}-----\n"]).encode()


def _certificates(label: str, text: str) -> list[x509.Certificate]:
    if label == "PKCS7":
        return pkcs7.load_der_pkcs7_certificates(base64.b64decode(text))
    if label not in ("CERTIFICATE", "X509 CERTIFICATE", "TRUSTED CERTIFICATE"):
        return []
    der = base64.b64decode(text)
    if label == "TRUSTED CERTIFICATE" and der.startswith(b"\x30\x82"):  # OpenSSL's settings follow the certificate
        der = der[: 4 + int.from_bytes(der[2:4], "big")]
    return [x509.load_der_x509_certificate(der)]


def _names(certificate: x509.Certificate) -> frozenset[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (x509.ExtensionNotFound, *_UNREADABLE):  # old roots have extensions that break the rules
        return frozenset()
    return frozenset(name.lower() for name in names.get_values_for_type(x509.DNSName))


def _is_ca(certificate: x509.Certificate) -> bool:
    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except (x509.ExtensionNotFound, *_UNREADABLE):
        return not _names(certificate)


def _public_key(key_pem: bytes) -> object:
    """Returns a private key's public part. Leaves RSA validation to the proxy, as it takes up to a second here."""
    return load_pem_private_key(key_pem, None, unsafe_skip_rsa_key_validation=True).public_key()


def _select_leaf_and_key(leaves: Sequence[x509.Certificate], keys: Sequence[bytes]) -> tuple[x509.Certificate, bytes]:
    """Returns the newest renewal of the first leaf that has a key, with that key. Raises ValueError."""
    key_pairs = []
    for key_pem in keys:
        try:
            key_pairs.append((_public_key(key_pem), key_pem))
        except _UNREADABLE:
            continue
    if not key_pairs:
        raise ValueError("needs a private key in PEM, without a passphrase")
    pairs = [
        (leaf, public_key, key_pem)
        for leaf in leaves
        for public_key, key_pem in key_pairs
        if _has_key(leaf, public_key)
    ]
    if not pairs:
        raise ValueError("the key does not belong to any certificate with subject alternative names")
    first_leaf = pairs[0][0]
    renewals = (pair for pair in pairs if _renews(pair[0], first_leaf))
    leaf, public_key, key_pem = max(renewals, key=lambda pair: pair[0].not_valid_after_utc, default=pairs[0])
    _check_key_type(public_key)
    return leaf, key_pem


def _renews(new: x509.Certificate, old: x509.Certificate) -> bool:
    """Returns whether `new` renews `old`, since people often append a renewal to the same file.

    A self-signed placeholder does not renew a certificate issued by a CA.
    """
    is_later = new.not_valid_before_utc > old.not_valid_before_utc and new.not_valid_after_utc > old.not_valid_after_utc
    return is_later and _names(new) >= _names(old) and (new.issuer != new.subject or old.issuer == old.subject)


def _has_key(certificate: x509.Certificate, public_key: object) -> bool:
    try:
        return certificate.public_key() == public_key
    except _UNREADABLE:
        return False


def _check_key_type(public_key: object) -> None:
    if isinstance(public_key, rsa.RSAPublicKey) and public_key.key_size >= RSA_BITS_MIN:
        return
    if not (isinstance(public_key, ec.EllipticCurvePublicKey) and isinstance(public_key.curve, _CURVES)):
        raise ValueError(f"the key must be RSA with at least {RSA_BITS_MIN} bits, or ECDSA with P-256, P-384 or P-521")


def _chain(leaf: x509.Certificate, certificates: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """Returns the leaf followed by its issuers, without unrelated roots and leaves.

    Keeps intermediates that seem unrelated, because clients compare names loosely.
    """
    by_subject: dict[x509.Name, list[x509.Certificate]] = {}
    for cert in certificates:
        if cert != leaf and _is_ca(cert):
            by_subject.setdefault(cert.subject, []).append(cert)
    chain = [leaf]
    for cert in chain:  # also visits the issuers appended below
        chain += sorted(by_subject.pop(cert.issuer, ()), key=lambda issuer: issuer.subject == issuer.issuer)
    return chain + [cert for rest in by_subject.values() for cert in rest if cert.subject != cert.issuer]
