"""Extracts blocks from PEM files without parsing their content."""

from __future__ import annotations

import re

from spec.encodings import decoded

_PEM = re.compile(r"-----BEGIN ([A-Z ]+)-----[^-]+-----END \1-----")


def pem_text(content: bytes) -> str:
    """Decodes a PEM file and normalizes its line endings. Raises ValueError if it is not text."""
    try:
        return decoded(content, len(content)).replace("\r\n", "\n")
    except ValueError:
        raise ValueError("is not in PEM; convert DER with `openssl x509`, and PKCS #12 with `openssl pkcs12`") from None


def chain_and_key(*contents: bytes) -> tuple[str, str]:
    """Returns the certificates in their original order and the first private key, both as PEM."""
    blocks = [match for content in contents for match in _PEM.finditer(pem_text(content))]
    chain = dict.fromkeys(f"{block[0]}\n" for block in blocks if block[1] == "CERTIFICATE")
    return "".join(chain), next((f"{block[0]}\n" for block in blocks if block[1].endswith("PRIVATE KEY")), "")
