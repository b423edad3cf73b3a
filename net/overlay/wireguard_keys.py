"""Generates a host's WireGuard private keys and stores them with mode 0600. They are never sent or logged."""

from __future__ import annotations

import contextlib
from collections.abc import Collection
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from net.errors import NetworkError
from proto.process import durable

KEY_BYTES = 32


class WireGuardKeys:
    """Stores one key file in a folder for each epoch, which is one generation of the cluster's keys."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._private: dict[int, bytes] = {}

    def private(self, epoch: int) -> bytes:
        """Returns an epoch's 32-byte key, generating it on first use. Raises NetworkError."""
        if epoch not in self._private:
            path = self._path(epoch)
            try:
                self._private[epoch] = _read(path) or _generate(path)
            except OSError as error:
                raise NetworkError(f"keep a WireGuard key in {path}: {error.strerror}") from error
        return self._private[epoch]

    def public(self, epoch: int) -> bytes:
        return public_key(self.private(epoch))

    def keep_only(self, epochs: Collection[int]) -> None:
        """Deletes the keys of all other epochs, so that traffic encrypted with them can no longer be decrypted."""
        for epoch in self._private.keys() - set(epochs):
            del self._private[epoch]
        with contextlib.suppress(OSError):
            for path in self._folder.glob("*.key"):
                if path not in {self._path(epoch) for epoch in epochs}:
                    path.unlink()

    def _path(self, epoch: int) -> Path:
        return self._folder / f"epoch-{epoch}.key"


def public_key(private: bytes) -> bytes:
    return X25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw()


def _read(path: Path) -> bytes | None:
    """Returns the stored key, or None if it is missing or incomplete."""
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return None
    return data if len(data) == KEY_BYTES else None


def _generate(path: Path) -> bytes:
    """Generates a key and stores it durably, since a restart must not change a key that peers already know."""
    key = X25519PrivateKey.generate().private_bytes_raw()
    durable.make_folder(path.parent, 0o700)
    durable.write(path, key)
    return key
