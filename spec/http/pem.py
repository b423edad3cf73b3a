"""The blocks of PEM files, without parsing them."""

from __future__ import annotations

import re

from spec.encodings import decoded

_PEM = re.compile(r"-----BEGIN ([A-Z ]+)-----[^-]+-----END \1-----")


def pem_text(content: bytes) -> str:
    """Raises ValueError."""
    try:
        return decoded(content, len(content)).replace("\r\n", "\n")
    except ValueError:
        raise ValueError("is not in PEM; convert DER with `openssl x509`, and PKCS #12 with `openssl pkcs12`") from None


def chain_and_key(*contents: bytes) -> tuple[str, str]:
    """In PEM, with the certificates in the order in which they come."""
    blocks = [found for content in contents for found in _PEM.finditer(pem_text(content))]
    chain = dict.fromkeys(f"{each[0]}\n" for each in blocks if each[1] == "CERTIFICATE")
    return "".join(chain), next((f"{each[0]}\n" for each in blocks if each[1].endswith("PRIVATE KEY")), "")
