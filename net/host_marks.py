"""Defines the firewall marks (fwmark) that identify the host through which a connection entered the cluster. Pure.

Other software also sets marks, and matches them under a mask: Kubernetes uses 0x4000 and 0x8000, container port maps
0x2000, and Tailscale 0xff0000. wg-quick matches the entire mark, with a value below 65536. Our marks avoid those bits,
and carry a tag in the top four bits that distinguishes them from other marks.
"""

from __future__ import annotations

_TAG = 0x9000_0000
TAG_MASK = 0xF000_0000
# Set on inbound packets that other firewalls on this host should accept; see net/firewall/accept_mark.py.
ACCEPT_MARK = 0x2000_0000
ACCEPT_MARK_MASK = 0x6000_0000
_ORDINAL_LOW_MASK = 0x0000_0FFF  # the ordinal's low 12 bits stay where they are
_HIGH_SHIFT_BITS = 12  # bits 12 to 15 of the ordinal move to bits 24 to 27
MARK_MASK = TAG_MASK | 0x0F00_0000 | _ORDINAL_LOW_MASK
_LEGACY_SHIFT_BITS = 12


def host_mark(ordinal: int) -> int:
    """Returns the mark for a node's ordinal, its unique number from 1 to 65535. An ordinal of 0 gives the bare tag."""
    return _TAG | (ordinal & ~_ORDINAL_LOW_MASK) << _HIGH_SHIFT_BITS | ordinal & _ORDINAL_LOW_MASK


def is_host_mark(mark: int) -> bool:
    return mark & TAG_MASK == _TAG


def legacy_mark(ordinal: int) -> int:
    """Returns the mark that older versions used, which conntrack entries may still carry after an upgrade."""
    return ordinal << _LEGACY_SHIFT_BITS
