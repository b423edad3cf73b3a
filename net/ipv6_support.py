"""Checks whether this host supports the cluster's IPv6, and manages per-device IPv6 settings."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from net.errors import NetworkError
from net.model import DesiredNetwork

IPV6_MTU_BYTES_MIN = 1280  # RFC 8200, section 5; the kernel disables IPv6 on a device with a smaller MTU

MARK = Path("/proc/net/if_inet6")  # exists only if the kernel has IPv6
_SETTINGS = Path("/proc/sys/net/ipv6/conf")


def kernel_has_ipv6() -> bool:
    """Returns whether the kernel was built and booted with IPv6."""
    return MARK.exists()


def unsupported_reason(desired: DesiredNetwork, mtu_bytes: int) -> str:
    """Returns why this host cannot use the cluster's IPv6, or "" if it can or the cluster has none."""
    if not desired.config.ipv6_prefix:
        return ""
    if not kernel_has_ipv6():
        return "no IPv6: the kernel was started with ipv6.disable=1 (or built without it); tasks here have IPv4 only"
    if mtu_bytes < IPV6_MTU_BYTES_MIN:
        return (
            f"no IPv6: the overlay's MTU is {mtu_bytes} bytes and IPv6 needs {IPV6_MTU_BYTES_MIN}; "
            "tasks here have IPv4 only"
        )
    return ""


def without_ipv6(desired: DesiredNetwork) -> DesiredNetwork:
    return replace(desired, config=replace(desired.config, ipv6_prefix="")) if desired.config.ipv6_prefix else desired


def read_setting(device: str, name: str) -> str:
    """Reads a sysctl of a device, "all" or "default" in the thread's network namespace. Returns "" if missing."""
    try:
        return (_SETTINGS / device / name).read_text().strip()
    except OSError:
        return ""


def write_setting(device: str, name: str, value: int) -> None:
    """Writes an IPv6 sysctl of a device. Raises NetworkError."""
    path = _SETTINGS / device / name
    try:
        path.write_text(str(value))
    except OSError as error:
        raise NetworkError(f"write {value} to {path}: {error.strerror}; let fairwayd write there") from error


def is_on(device: str) -> bool:
    """Returns whether a device supports IPv6. It does not if its MTU is too small."""
    return kernel_has_ipv6() and (_SETTINGS / device).exists()


def turn_on(device: str) -> bool:
    """Enables IPv6 on a device, and returns whether it was disabled."""
    if read_setting(device, "disable_ipv6") != "1":
        return False
    write_setting(device, "disable_ipv6", 0)
    return True
