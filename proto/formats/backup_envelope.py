"""Encrypts and decrypts a whole backup file (proto/formats/backup_file.py).

    "fairway encrypted backup 1\\n"
    length (1 byte), BackupSeal        the salt and scrypt parameters
    pieces                             AES-256-GCM of PIECE_BYTES each; the last one is shorter, and may be empty

A piece's nonce is its number, so pieces cannot be reordered. A truncated file lacks the short last piece.

The "seal" (BackupSeal) holds the parameters with which `sealing_key` is derived from the user's passphrase.
"""

from __future__ import annotations

import hmac
import io
from typing import Any, BinaryIO

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from google.protobuf.message import DecodeError

from proto.backup_pb2 import BackupSeal
from proto.formats.backup_file import BackupBroken

MAGIC = b"fairway encrypted backup 1\n"
PIECE_BYTES = 256 << 10
_STORED_BYTES = PIECE_BYTES + 16  # includes the authentication tag
_NONCE_BYTES = 12


class Envelope:
    """Writes an encrypted file. Pass the whole backup to `write`, then call `finish`. Raises OSError."""

    def __init__(self, file: BinaryIO, seal: BackupSeal, sealing_key: bytes) -> None:
        """Writes the file's header. The seal must be new, because its key may encrypt only one file."""
        self._file = file
        self._cipher = _cipher(sealing_key)
        self._buffer = bytearray()
        self._piece_number = 0
        file.write(MAGIC + bytes([seal.ByteSize()]) + seal.SerializeToString())

    def write(self, data: bytes) -> None:
        self._buffer += data
        while len(self._buffer) >= PIECE_BYTES:
            self._write_piece()

    def finish(self) -> None:
        self._write_piece()

    def _write_piece(self) -> None:
        piece = bytes(self._buffer[:PIECE_BYTES])
        self._file.write(self._cipher.encrypt(self._piece_number.to_bytes(_NONCE_BYTES), piece, None))
        del self._buffer[:PIECE_BYTES]
        self._piece_number += 1


def read_seal(file: BinaryIO) -> BackupSeal | None:
    """Reads the seal. Rewinds the file and returns None if it is not encrypted. Raises BackupBroken."""
    if file.read(len(MAGIC)) != MAGIC:
        file.seek(0)
        return None
    try:
        return BackupSeal.FromString(file.read(int.from_bytes(file.read(1))))
    except DecodeError as error:
        raise BackupBroken("its first bytes are damaged") from error


def decrypted(file: BinaryIO, sealing_key: bytes) -> BinaryIO:
    """Returns a reader of the plaintext. Call it right after `read_seal`. Reads can raise BackupBroken."""
    return io.BufferedReader(_Decrypted(file, sealing_key), PIECE_BYTES)


class _Decrypted(io.RawIOBase):
    def __init__(self, file: BinaryIO, sealing_key: bytes) -> None:
        self._file = file
        self._cipher = _cipher(sealing_key)
        self._start = file.tell()
        self._position = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        if whence == io.SEEK_END:
            raise io.UnsupportedOperation("the end of an encrypted backup is found by reading it")
        self._position = offset + (self._position if whence == io.SEEK_CUR else 0)
        return self._position

    def readinto(self, buffer: Any) -> int:
        number, offset = divmod(self._position, PIECE_BYTES)
        self._file.seek(self._start + number * _STORED_BYTES)
        try:
            piece = self._cipher.decrypt(number.to_bytes(_NONCE_BYTES), self._file.read(_STORED_BYTES), None)
        except InvalidTag:
            other_cause = "" if number else "the passphrase is not the one that it was made with, or "
            raise BackupBroken(f"{other_cause}it was changed or cut off") from None
        data = piece[offset : offset + len(buffer)]
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)


def _cipher(sealing_key: bytes) -> AESGCM:
    return AESGCM(hmac.digest(sealing_key, b"fairway/backup/envelope", "sha256"))
