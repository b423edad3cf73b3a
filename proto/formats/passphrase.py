"""Derives a key from a backup's passphrase, and uses it to encrypt ("seal") the cluster's master key.

A BackupSeal holds the salt, the scrypt parameters and the encrypted key. Each guess at the passphrase costs about half
a second and 128 MiB, with scrypt (RFC 7914) at N = 2^17, r = 8 and p = 1.
"""

from __future__ import annotations

import codecs
import hmac
import secrets

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from proto.backup_pb2 import BackupSeal

KEY_BYTES = 32
SALT_BYTES = 16
PASSPHRASE_BYTES_MIN = 12
PASSPHRASE_BYTES_MAX = 4096
SCRYPT_LOG2_N = 17
SCRYPT_LOG2_N_MAX = 20  # 1 GiB with r = 8; limits the memory that a file can demand of its reader
SCRYPT_R = 8
SCRYPT_P = 1
_FORMAT = b"\x01"
_NONCE_BYTES = 12  # NIST SP 800-38D, section 8.2
_TAG_BYTES = 16
# The nonce ends in these bytes if the backup also has an HMAC. Changing the nonce requires the key, so nobody can pass
# the backup off as one from an earlier version, which has no HMAC. Earlier versions can still decrypt the seal.
_AUTHENTICATES = b"HMAC"


class WrongPassphrase(ValueError):
    """Reports that a seal cannot be decrypted, or that the passphrase is invalid."""


def passphrase_of(content: bytes) -> bytes:
    """Returns the first line of a passphrase file. Raises WrongPassphrase if it is too short or too long."""
    passphrase = content.split(b"\n", 1)[0].rstrip(b"\r")
    if not PASSPHRASE_BYTES_MIN <= len(passphrase) <= PASSPHRASE_BYTES_MAX:
        raise WrongPassphrase(
            f"the passphrase has {len(passphrase)} bytes; its file's first line must have "
            f"{PASSPHRASE_BYTES_MIN} to {PASSPHRASE_BYTES_MAX}"
        )
    return passphrase


def spellings(passphrase: bytes) -> list[bytes]:
    """Returns the passphrase and its variants with the invisible characters that an editor may have added."""
    variants = (start + visible(passphrase) + end for end in (b"", b" ") for start in (b"", codecs.BOM_UTF8))
    return [*dict.fromkeys((passphrase, *variants))]


def visible(passphrase: bytes) -> bytes:
    """Strips a byte order mark and surrounding whitespace."""
    return passphrase.removeprefix(codecs.BOM_UTF8).strip()


def new_seal() -> BackupSeal:
    """Returns an empty seal with a new salt and the scrypt parameters."""
    return BackupSeal(
        salt=secrets.token_bytes(SALT_BYTES), scrypt_log2_n=SCRYPT_LOG2_N, scrypt_r=SCRYPT_R, scrypt_p=SCRYPT_P
    )


def sealing_key(passphrase: bytes, seal: BackupSeal) -> bytes:
    """Derives the key with the seal's salt and parameters. Raises WrongPassphrase if they are out of range."""
    if not (
        SALT_BYTES <= len(seal.salt) <= 64
        and 10 <= seal.scrypt_log2_n <= SCRYPT_LOG2_N_MAX
        and seal.scrypt_r == SCRYPT_R
        and 1 <= seal.scrypt_p <= 4
    ):
        raise WrongPassphrase("the backup's numbers for scrypt are not sane: it is damaged, or no backup of Fairway")
    kdf = Scrypt(salt=seal.salt, length=KEY_BYTES, n=1 << seal.scrypt_log2_n, r=seal.scrypt_r, p=seal.scrypt_p)
    return kdf.derive(passphrase)


def sealed(seal: BackupSeal, key: bytes, secret: bytes, cluster_id: str, *, authenticates: bool = False) -> BackupSeal:
    """Returns a copy of `seal` that holds `secret`, bound to the cluster id.

    A key may seal only one secret. `authenticates` marks the file as invalid without its HMAC.
    """
    nonce = secrets.token_bytes(_NONCE_BYTES)
    if authenticates:
        nonce = nonce[: -len(_AUTHENTICATES)] + _AUTHENTICATES
    filled_seal = BackupSeal()
    filled_seal.CopyFrom(seal)
    filled_seal.sealed_cluster_key = _FORMAT + nonce + AESGCM(key).encrypt(nonce, secret, _context(cluster_id))
    return filled_seal


def unsealed(seal: BackupSeal, key: bytes, cluster_id: str) -> bytes:
    """Returns the sealed secret. Raises WrongPassphrase."""
    content = seal.sealed_cluster_key
    if len(content) < 1 + _NONCE_BYTES + _TAG_BYTES or content[:1] != _FORMAT or len(key) != KEY_BYTES:
        raise WrongPassphrase("the cluster key in the backup is not sealed in a known way")
    nonce = content[1 : 1 + _NONCE_BYTES]
    ciphertext = content[1 + _NONCE_BYTES :]
    try:
        return AESGCM(key).decrypt(nonce, ciphertext, _context(cluster_id))
    except InvalidTag:
        raise WrongPassphrase("the passphrase is not the one that the backup was made with") from None


def authenticates(seal: BackupSeal) -> bool:
    """Returns whether the backup must have an HMAC. Call it only after `unsealed` has opened the seal."""
    return seal.sealed_cluster_key[1 : 1 + _NONCE_BYTES].endswith(_AUTHENTICATES)


def authentication(key: bytes, digest: bytes) -> bytes:
    """Returns the HMAC-SHA256 of a backup's digest, under a key derived from `key`."""
    hmac_key = hmac.digest(key, b"fairway/backup/hmac", "sha256")
    return hmac.digest(hmac_key, digest, "sha256")


def _context(cluster_id: str) -> bytes:
    return f"fairway/backup/cluster-key/{cluster_id}".encode()
