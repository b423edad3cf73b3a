"""Computes the capabilities of a container's processes."""

from __future__ import annotations

from collections.abc import Iterable

from runtime.errors import InvalidRequest
from spec.values import KERNEL_CAPABILITIES


def _capability_names(*lines: str) -> tuple[str, ...]:
    return tuple(f"CAP_{name}" for line in lines for name in line.split())


ALL = _capability_names(KERNEL_CAPABILITIES)
# Docker's default set.
DEFAULT = _capability_names(
    "CHOWN DAC_OVERRIDE FSETID FOWNER MKNOD NET_RAW SETGID SETUID SETFCAP SETPCAP NET_BIND_SERVICE",
    "SYS_CHROOT KILL AUDIT_WRITE",
)


def effective(add: Iterable[str], drop: Iterable[str], supported: Iterable[str] = ALL) -> tuple[str, ...]:
    """Returns the resulting capabilities in the kernel's order. Raises InvalidRequest for an unknown name.

    As in Docker, dropping ALL starts from none and adds those in `add`, and adding ALL starts from all and removes
    those in `drop`. Without ALL, a name that is in both is kept. `supported` lists the capabilities of this kernel.
    """
    added = {normalise(name) for name in add}
    dropped = {normalise(name) for name in drop}
    if "ALL" in added:
        requested = set(ALL) - dropped if "ALL" not in dropped else set(ALL)
    elif "ALL" in dropped:
        requested = set(added)
    else:
        requested = (set(DEFAULT) - dropped) | added
    available = set(supported)
    missing = sorted((added & set(ALL)) - available)
    if missing:
        raise InvalidRequest(f"cap_add {missing[0]}: this host's kernel does not have or allow it")
    return tuple(name for name in ALL if name in requested and name in available)


def normalise(name: str) -> str:
    """Converts a name such as net_admin to CAP_NET_ADMIN. Keeps ALL."""
    upper = name.strip().upper()
    if upper in ("ALL", "CAP_ALL"):
        return "ALL"
    full_name = upper if upper.startswith("CAP_") else f"CAP_{upper}"
    if full_name not in ALL:
        raise InvalidRequest(f"capability {name!r} is unknown; names are those of capabilities(7) or ALL")
    return full_name


def from_mask(mask: int) -> tuple[str, ...]:
    """Decodes a bit mask, such as CapBnd in /proc/PID/status."""
    return tuple(name for number, name in enumerate(ALL) if mask >> number & 1)
