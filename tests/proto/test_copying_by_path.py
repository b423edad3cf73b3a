"""`fairway cp` on macOS and Windows, against the hosts' own packing and unpacking."""

from __future__ import annotations

import io
import os
import stat
import tarfile
from pathlib import Path

import pytest

from proto.formats import tar_by_path
from proto.formats.tar_out import CHUNK_BYTES, Packing
from proto.rules.copy_rules import CopyRefused


def listing(top: Path) -> dict[str, object]:
    def content(path: Path) -> object:
        if path.is_symlink():
            return path.readlink()
        return path.stat().st_mode, path.is_file() and (path.read_bytes(), int(path.stat().st_mtime))

    return {str(path.relative_to(top)): content(path) for path in top.rglob("*")}


def archive(*entries: tuple[str, bytes, str]) -> io.BytesIO:
    """Of names, kinds and the targets of links."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for name, kind, target in entries:
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname = kind, target
            tar.addfile(entry)
    return io.BytesIO(packed.getvalue())


@pytest.mark.parametrize("by_host", [False, True])
def test_a_tree_comes_out_as_it_went_in(tmp_path: Path, by_host: bool) -> None:
    (source := tmp_path / "source/sub/ü ü").mkdir(parents=True)
    (source / "large").write_bytes(os.urandom(2 * CHUNK_BYTES + 7))
    (source / "second name").hardlink_to(source / "large")
    (source / "script").write_bytes(b"#!/bin/sh\r\n\x1a")
    (source / "script").chmod(0o750)
    (source / "empty").touch()
    (source / "link").symlink_to("../nowhere")
    top = tmp_path / "source"
    chunks = Packing().pack(os.open(top, os.O_PATH), "x") if by_host else tar_by_path.pack(top, "x", stat.S_IMODE)
    unpacking = tar_by_path.Unpacking(tmp_path)
    unpacking.unpack(io.BytesIO(b"".join(chunks)), "x", "copy")
    assert listing(tmp_path / "copy") == listing(top)
    assert unpacking.file_count == 8


@pytest.mark.parametrize(
    "entries",
    [
        [("../outside/file", tarfile.REGTYPE, "")],
        [("link", tarfile.SYMTYPE, "../outside"), ("link/file", tarfile.REGTYPE, "")],
        [("link", tarfile.SYMTYPE, "../outside/secret"), ("hard", tarfile.LNKTYPE, "link")],
        [("link", tarfile.SYMTYPE, "../outside"), ("hard", tarfile.LNKTYPE, "link/secret")],
        *([(name, tarfile.REGTYPE, "")] for name in ("..\\outside\\file", "C:file", "NUL", "com1.txt", ".. ", "a.")),
    ],
)
def test_an_archive_reaches_nothing_outside_the_folder(tmp_path: Path, entries: list[tuple[str, bytes, str]]) -> None:
    (tmp_path / "goal").mkdir()
    (tmp_path / "outside").mkdir()
    (secret := tmp_path / "outside/secret").touch()
    with pytest.raises(CopyRefused):
        tar_by_path.Unpacking(tmp_path / "goal", windows_names=True).unpack(archive(*entries), None, "")
    assert ([*secret.parent.iterdir()], secret.stat().st_nlink) == ([secret], 1)


def test_a_file_that_is_cut_short_leaves_the_old_one(tmp_path: Path) -> None:
    (tmp_path / "new").write_bytes(bytes(4096))
    (tmp_path / "old").write_text("old")
    whole = b"".join(tar_by_path.pack(tmp_path / "new", "new", stat.S_IMODE))
    with pytest.raises(CopyRefused, match="no whole tar archive"):
        tar_by_path.Unpacking(tmp_path).unpack(io.BytesIO(whole[:2048]), "new", "old")
    assert (sorted(listing(tmp_path)), (tmp_path / "old").read_text()) == (["new", "old"], "old")
