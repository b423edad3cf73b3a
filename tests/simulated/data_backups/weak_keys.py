"""Rewrites the keys of a test's repository so that restic opens them at once, instead of in half a second.

The format is that of "Keys, Encryption and MAC" in restic's design document.
"""

from __future__ import annotations

import hashlib
import json
from base64 import b64decode, b64encode
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

WEAK = {"N": 2, "r": 1, "p": 1}
BLOCK_BYTES = 16


def weaken_new_key(repository: Path, password: str) -> None:
    """Call it after each new key. The key gets another id."""
    keys = ((path, json.loads(path.read_bytes())) for path in (repository / "keys").iterdir())
    [(path, key)] = [(path, key) for path, key in keys if key["N"] != WEAK["N"]]
    data, old, new = b64decode(key["data"]), _derive(key, password), _derive(key | WEAK, password)
    nonce = data[:BLOCK_BYTES]
    encrypted = _aes_ctr(new[:32], nonce, _aes_ctr(old[:32], nonce, data[BLOCK_BYTES:-BLOCK_BYTES]))
    tag = Poly1305.generate_tag(new[48:] + _aes_ctr(new[32:48], nonce, bytes(BLOCK_BYTES)), encrypted)
    content = json.dumps(key | WEAK | {"data": b64encode(nonce + encrypted + tag).decode()}).encode()
    path.with_name(hashlib.sha256(content).hexdigest()).write_bytes(content)
    path.unlink()


def _derive(key: dict[str, Any], password: str) -> bytes:
    salt = b64decode(key["salt"])
    return hashlib.scrypt(password.encode(), salt=salt, n=key["N"], r=key["r"], p=key["p"], maxmem=256 << 20)


def _aes_ctr(key: bytes, nonce: bytes, data: bytes) -> bytes:
    return Cipher(algorithms.AES(key), modes.CTR(nonce)).encryptor().update(data)
