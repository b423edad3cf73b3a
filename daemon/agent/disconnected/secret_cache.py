"""Caches secrets for a reboot without a leader, encrypted under a key derived from the host's key."""

from __future__ import annotations

import logging
import shutil
from collections.abc import Collection
from pathlib import Path

from daemon.node.identity.sealing import SealBroken, derived_key, seal, unseal
from proto.process import durable

logger = logging.getLogger(__name__)

FOLDER = "kept"  # in the state folder
_LABEL = "fairway/kept"


class SecretCache:
    """Stores encrypted files by name. All methods block."""

    def __init__(self, folder: Path, host_key: bytes) -> None:
        self._folder = folder
        self._key = derived_key(host_key, _LABEL)

    def write(self, name: str, content: bytes) -> None:
        """Writes an entry of the cache. Raises OSError."""
        durable.make_folder(self._folder, 0o700)
        durable.write(self._folder / name, seal(self._key, content, f"{_LABEL}/{name}"), 0o600)

    def read(self, name: str) -> bytes | None:
        """Returns the content, or None if the file is missing or unreadable."""
        try:
            return unseal(self._key, (self._folder / name).read_bytes(), f"{_LABEL}/{name}")
        except FileNotFoundError:
            return None
        except (OSError, SealBroken) as error:
            logger.warning("%s is of no use: %s", self._folder / name, error)
            return None

    def remove(self, name: str) -> None:
        """Removes the file if it exists. Raises OSError."""
        (self._folder / name).unlink(missing_ok=True)

    def names(self) -> Collection[str]:
        return {path.name for path in self._folder.iterdir()} if self._folder.is_dir() else ()


def remove_all(state_folder: Path) -> None:
    shutil.rmtree(state_folder / FOLDER, ignore_errors=True)
