"""An encrypted backup gives back what was written, or nothing."""

from __future__ import annotations

import io
import os

import pytest

from proto.formats.backup_envelope import PIECE_BYTES, Envelope, decrypted, read_seal
from proto.formats.backup_file import BackupBroken
from proto.formats.passphrase import new_seal

KEY = b"k" * 32


def written(content: bytes) -> bytes:
    file = io.BytesIO()
    envelope = Envelope(file, new_seal(), KEY)
    envelope.write(content[:7])
    envelope.write(content[7:])
    envelope.finish()
    return file.getvalue()


def read(stored: bytes) -> bytes:
    file = io.BytesIO(stored)
    assert read_seal(file) is not None
    inner = decrypted(file, KEY)
    inner.read(PIECE_BYTES + 1)
    inner.seek(0)
    return inner.read()


@pytest.mark.parametrize("size_bytes", [0, 1, PIECE_BYTES - 1, PIECE_BYTES, 2 * PIECE_BYTES + 1])
def test_it_gives_back_what_was_written(size_bytes: int) -> None:
    content = os.urandom(size_bytes)
    assert read(written(content)) == content


def test_pieces_cannot_be_left_out_moved_or_added() -> None:
    stored, size = written(bytes(2 * PIECE_BYTES)), PIECE_BYTES + 16
    start = len(stored) - 2 * size - 16
    head, one, two, last = stored[:start], stored[start : start + size], stored[start + size : -16], stored[-16:]
    for pieces in ([], [one, two], [one, last], [two, one, last], [one, two, last, b"x"]):
        with pytest.raises(BackupBroken):
            read(b"".join([head, *pieces]))
