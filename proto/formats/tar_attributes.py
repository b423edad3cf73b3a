"""Converts extended attributes, ACLs and exact times to and from the pax records of GNU tar and libarchive. Pure.

Linux keeps ACLs as extended attributes with numeric ids, so they are written as such.
"""

from __future__ import annotations

import decimal
import os
import struct
import urllib.parse
from collections.abc import Mapping

# security.selinux is set by each host's own policy. The SGI attributes are duplicates of the ACLs that xfs lists.
_IGNORED_ATTRIBUTES = ("security.selinux", "trusted.SGI_ACL_FILE", "trusted.SGI_ACL_DEFAULT")
_PREFIX = "SCHILY.xattr."
_ACLS = {"SCHILY.acl.access": "system.posix_acl_access", "SCHILY.acl.default": "system.posix_acl_default"}
_ESSENTIAL = ("user.", "trusted.", "security.capability", *_ACLS.values())
# <linux/posix_acl_xattr.h>
_ACL_VERSION = 2
_NO_ID = 0xFFFFFFFF
_ACL_TAGS = {"user": (0x1, 0x2), "group": (0x4, 0x8), "mask": (0x10, 0x10), "other": (0x20, 0x20)}  # (no id, with id)


def is_essential(name: str) -> bool:
    """Returns whether an attribute must be kept. The others are specific to a file system or another OS."""
    return name.startswith(_ESSENTIAL)


def is_plain_mode(name: str, value: bytes) -> bool:
    """Returns whether this is an ACL that only repeats the mode.

    `tar --acls` writes one for every folder with a default ACL.
    """
    return name == _ACLS["SCHILY.acl.access"] and len(value) == len(_acl("user::,group::,other::"))


def records_of(attributes: Mapping[str, bytes]) -> dict[str, str]:
    return {
        _PREFIX + _escaped(name): value.decode("utf-8", "surrogateescape")
        for name, value in attributes.items()
        if name not in _IGNORED_ATTRIBUTES
    }


def attributes_of(records: Mapping[str, str]) -> dict[str, bytes]:
    """Returns the extended attributes in pax records. Raises ValueError for an ACL that cannot be applied."""
    attributes = {
        os.fsdecode(urllib.parse.unquote_to_bytes(key.removeprefix(_PREFIX).encode("utf-8", "surrogateescape"))): (
            value.encode("utf-8", "surrogateescape")
        )
        for key, value in records.items()
        if key.startswith(_PREFIX)
    }
    for key, name in _ACLS.items():
        if name not in attributes and records.get(key, "").strip():
            attributes[name] = _acl(records[key])
    return {name: value for name, value in attributes.items() if name not in _IGNORED_ATTRIBUTES}


def time_text(unix_ns: int) -> str:
    return format(decimal.Decimal(unix_ns).scaleb(-9), "f")


def time_ns(text: str) -> int:
    """Parses a pax time as nanoseconds. Raises ArithmeticError or ValueError."""
    return int(decimal.Decimal(text[:40]).scaleb(9).quantize(1))


def _escaped(name: str) -> str:
    """Escapes a name for use as a pax key, which must be UTF-8 and ends at the first `=`."""
    return "".join(
        f"%{os.fsencode(char)[0]:02X}" if char in "%=" or "\udc80" <= char <= "\udcff" else char for char in name
    )


def _acl(text: str) -> bytes:
    """Converts the text form of acl(5) to the kernel's binary form. libarchive adds the id as a fourth field."""
    entries = []
    for line in text.replace(",", "\n").splitlines():
        if line := line.partition("#")[0].strip():
            kind, qualifier, permissions, *number = line.split(":")
            qualifier = number[0] if number else qualifier
            if kind not in _ACL_TAGS or (qualifier and not (qualifier.isdecimal() and int(qualifier) < _NO_ID)):
                raise ValueError(
                    f"its ACL entry {line!r} has no numeric id; pack the archive with --xattrs --xattrs-include='*'"
                )
            bits = sum(bit for letter, bit in (("r", 4), ("w", 2), ("x", 1)) if letter in permissions)
            entries.append((_ACL_TAGS[kind][bool(qualifier)], int(qualifier) if qualifier else _NO_ID, bits))
    packed = (struct.pack("<HHI", tag, bits, qualifier) for tag, qualifier, bits in sorted(entries))
    return struct.pack("<I", _ACL_VERSION) + b"".join(packed)
