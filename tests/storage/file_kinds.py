"""Every kind of file that a volume can hold, and a description of a tree to compare them by."""

from __future__ import annotations

import hashlib
import os
import stat
import struct
from pathlib import Path

HOLE_BYTES = 600 << 20  # more than any volume of the tests
NET_RAW = struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0)  # as `setcap cap_net_raw+ep` writes it
_NONE = 0xFFFFFFFF
_ENTRIES = ((1, 7, _NONE), (2, 6, 1), (2, 4, 4711), (4, 5, _NONE), (0x10, 7, _NONE), (0x20, 0, _NONE))
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in _ENTRIES)  # user 1 has a name


def _file(path: Path, **attributes: bytes) -> Path:
    path.write_text("text")
    for name, value in attributes.items():
        os.setxattr(path, name, value)
    return path


def owners_and_modes(here: Path) -> None:
    os.chown(_file(here / "setuid"), 3_000_000, 70)
    (here / "setuid").chmod(0o6755)
    _file(here / "closed").chmod(0)
    os.chown(here, 5, 6)
    here.chmod(0o3770)


def times(here: Path) -> None:
    for name, unix_ns in {
        "exact": 1_700_000_000_123_456_789,
        "early": -86_400 * 10**9,
        "late": 2**31 * 10**9 - 1,
    }.items():
        os.utime(_file(here / name), ns=(0, unix_ns))


def symbolic_links(here: Path) -> None:
    for name, target in {"absolute": "/etc/passwd", "upwards": "../../..", "long": "x/" * 400}.items():
        (here / name).symlink_to(target)
        os.chown(here / name, 7, 8, follow_symlinks=False)


def hard_links(here: Path) -> None:
    (here / "below").mkdir()
    (here / "link").symlink_to("nowhere")
    os.mkfifo(here / "pipe")
    for each in (_file(here / "file"), here / "link", here / "pipe"):
        for other in (f"{each.name}-2", f"below/{each.name}"):
            os.link(each, here / other, follow_symlinks=False)


def holes(here: Path) -> None:
    places = {"only": (), "first": (0,), "last": (HOLE_BYTES - 3,), "ä" * 100: (5000, 1 << 20, 300 << 20)}
    for name, offsets in places.items():
        with (here / name).open("wb") as file:
            file.truncate(HOLE_BYTES)
            for offset in offsets:
                os.pwrite(file.fileno(), b"row", offset)
    os.link(here / "first", here / "first-2")
    os.setxattr(here / "last", "trusted.note", b"sparse")


def extended_attributes(here: Path) -> None:
    _file(here / "odd", **{"user.a=b%3D": b"\xff\0\n=", "user.empty": b"", "user.ä": b"x" * 1000})
    os.chown(_file(here / "ping"), 9, 9)
    os.setxattr(here / "ping", "security.capability", NET_RAW)
    os.setxattr(here, "trusted.overlay.opaque", b"y")
    (here / "link").symlink_to("odd")
    os.setxattr(here / "link", "trusted.note", b"of the link", follow_symlinks=False)


def access_control_lists(here: Path) -> None:
    _file(here / "shared", **{"system.posix_acl_access": ACL})
    _file(here / "without")
    (here / "folder without").mkdir()
    os.setxattr(here, "system.posix_acl_default", ACL)


def special_files(here: Path) -> None:
    os.mkfifo(here / "pipe")
    (here / "pipe").chmod(0o666)
    os.mknod(here / "whiteout", stat.S_IFCHR, 0)
    os.mknod(here / "null", stat.S_IFCHR | 0o640, os.makedev(1, 3))
    os.mknod(here / "disk", stat.S_IFBLK, os.makedev(240, 70_000))


def odd_names(here: Path) -> None:
    for name in (
        b"\xff\xfe",
        b"new\nline",
        b"-rf",
        b" ",
        b"back\\slash",
        b"n" * 255,
        b".fairway-0",
        "é é".encode(),
        b"...",
    ):
        _file(here / os.fsdecode(name))
    deep = here.joinpath(*["d" * 30] * 40)
    deep.mkdir(parents=True)
    (deep / "empty").touch()


KINDS = (
    owners_and_modes,
    times,
    symbolic_links,
    hard_links,
    holes,
    extended_attributes,
    access_control_lists,
    special_files,
    odd_names,
)


def make_all(top: Path) -> None:
    for kind in KINDS:
        (top / kind.__name__).mkdir()
        kind(top / kind.__name__)
    os.chown(top, 11, 12)
    top.chmod(0o751)
    os.setxattr(top, "trusted.top", b"too")


def described(top: Path) -> dict[str, dict[str, object]]:
    """By path: all that must be kept."""
    paths = sorted([top, *(Path(here, name) for here, folders, files in os.walk(top) for name in folders + files)])
    found, names = {}, {}
    for path in paths:
        info, name = path.lstat(), str(path.relative_to(top))
        attributes = os.listxattr(path, follow_symlinks=False)
        found[name] = {
            "mode": stat.filemode(info.st_mode),
            "owner": (info.st_uid, info.st_gid),
            "time": info.st_mtime_ns,
            "device": info.st_rdev,
            "same as": names.setdefault(info.st_ino, name),
            "attributes": {each: os.getxattr(path, each, follow_symlinks=False) for each in attributes},
            "content": _content(path) if stat.S_ISREG(info.st_mode) else path.is_symlink() and path.readlink(),
        }
    return found


def _content(path: Path) -> tuple[int, str]:
    """The size, and a hash of the blocks that are not zeros. Fails where holes were filled."""
    info, hashed, offset = path.stat(), hashlib.sha256(), 0
    assert info.st_blocks * 512 < 16 << 20, f"{path} has lost its holes"
    with path.open("rb", 0) as file:
        while offset < info.st_size:
            try:
                offset = os.lseek(file.fileno(), offset, os.SEEK_DATA)
            except OSError:
                break
            if (block := os.pread(file.fileno(), 4096, offset)).strip(b"\0"):
                hashed.update(b"%d %b" % (offset, block))
            offset += 4096
    return info.st_size, hashed.hexdigest()
