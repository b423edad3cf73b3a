"""Keeps a checksummed copy of this host's keys and certificates in one file, the "spare".

Damaged files are restored from it. The keys exist nowhere else: without them, a sole voter could not decrypt the
secrets in its own store. All calls block.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import json
import logging
from collections.abc import Mapping
from pathlib import Path

from proto.process import durable

logger = logging.getLogger(__name__)

FILE = "spare"


def write(folder: Path, files: Mapping[str, bytes]) -> None:
    """Writes the spare. If that fails, removes it, so that it never keeps keys that have been replaced."""
    if read(folder) == files:
        return
    body = json.dumps({name: base64.b64encode(content).decode() for name, content in files.items()}).encode()
    try:
        durable.write(folder / FILE, _digest(body) + b"\n" + body, 0o600)
    except OSError as error:
        logger.warning("%s cannot be written: %s", folder / FILE, error.strerror)
        with contextlib.suppress(OSError):
            (folder / FILE).unlink()


def read(folder: Path) -> dict[str, bytes]:
    """Returns the contents by file name, or nothing if the spare is missing or damaged."""
    try:
        digest, _, body = (folder / FILE).read_bytes().partition(b"\n")
    except OSError:
        return {}
    if digest != _digest(body):
        return {}
    return {name: base64.b64decode(content) for name, content in json.loads(body).items()}


def _digest(body: bytes) -> bytes:
    return hashlib.sha256(body).hexdigest().encode()
