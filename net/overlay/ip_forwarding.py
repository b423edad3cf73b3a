"""Enables IP forwarding, and restores it when the host leaves its cluster, unless other programs need it.

With IPv6 forwarding on, the kernel ignores router advertisements and drops the routes learned from them, except on
interfaces whose `accept_ra` is 2 (Documentation/networking/ip-sysctl.rst). A host could lose its default route that
way, so interfaces with the value 1 are set to 2 first.
"""

from __future__ import annotations

import contextlib
import json
import logging
import re
from pathlib import Path

from net.errors import NetworkError
from net.ipv6_support import kernel_has_ipv6
from net.netlink.links import list_links, read_link
from net.netlink.socket import NETLINK_ROUTE, Netlink

log = logging.getLogger(__name__)

_IPV4 = Path("/proc/sys/net/ipv4/ip_forward")
_IPV6 = Path("/proc/sys/net/ipv6/conf/all/forwarding")
_IPV6_SETTINGS = Path("/proc/sys/net/ipv6/conf")
_FORWARDING_KINDS = frozenset(["bridge", "wireguard", "tun", "vxlan", "ovpn", "openvswitch"])
_SYSCTL_FOLDERS = (Path("/etc/sysctl.d"), Path("/run/sysctl.d"), Path("/etc"))  # sysctl.d(5), sysctl.conf(5)
_SYSCTLS = {  # keyed by "is IPv6"
    False: re.compile(r"^\s*-?\s*net[./]ipv4[./](ip_forward|conf[./]all[./]forwarding)\s*=\s*1\s*$", re.MULTILINE),
    True: re.compile(r"^\s*-?\s*net[./]ipv6[./]conf[./]all[./]forwarding\s*=\s*1\s*$", re.MULTILINE),
}
_IPV6_ADDRESSES = Path("/proc/thread-self/net/if_inet6")  # address, index, prefix, scope, flags, interface
_GLOBAL = "00"  # the scope field of a global address
_ACCEPT_RA = "1"
_ACCEPT_RA_WHILE_FORWARDING = "2"


class Forwarding:
    """Changes the forwarding sysctls, and records their original values by path in `state_file`."""

    def __init__(self, state_file: Path) -> None:
        self._state_file = state_file

    def turn_on(self, *, ipv6: bool) -> list[str]:
        """Enables forwarding, and returns the families that had it off ("IPv4", "IPv6"). Raises NetworkError."""
        disabled = []
        if _read(_IPV4) != "1":
            disabled.append("IPv4")
            self._set([_IPV4], "1")
        if ipv6 and kernel_has_ipv6() and _read(_IPV6) != "1":
            disabled.append("IPv6")
            self._set(_accept_ra_files(), _ACCEPT_RA_WHILE_FORWARDING)
            self._set([_IPV6], "1")
        return disabled

    def restore(self) -> None:
        """Restores the original values. Leaves forwarding on if none are recorded or other programs now need it."""
        original = self._saved_settings()
        for ipv6, name in ((False, "IPv4"), (True, "IPv6")):
            family_paths = [path for path in original if path.startswith(str(_IPV6_SETTINGS)) == ipv6]
            if family_paths and (reason := needed_by_others(ipv6=ipv6)):
                log.info("%s forwarding stays on, as %s", name, reason)
                original = {path: value for path, value in original.items() if path not in family_paths}
        for path in sorted(original, key=lambda path: path != str(_IPV6)):
            # The interface may be gone. Disabling IPv6 forwarding does not change the `accept_ra` of any interface.
            if Path(path).exists():
                _write(Path(path), original[path])
        self._state_file.unlink(missing_ok=True)

    def _set(self, paths: list[Path], value: str) -> None:
        original = self._saved_settings()
        new = {str(path): _read(path) for path in paths if str(path) not in original}
        if new:
            self._save_settings({**original, **new})
        for path in paths:
            _write(path, value)

    def _saved_settings(self) -> dict[str, str]:
        try:
            settings = json.loads(self._state_file.read_text())["before"]
            return {str(path): str(value) for path, value in settings.items()}
        except (FileNotFoundError, ValueError, KeyError, TypeError, AttributeError):
            return {}

    def _save_settings(self, original: dict[str, str]) -> None:
        try:
            self._state_file.parent.mkdir(parents=True, exist_ok=True)
            self._state_file.write_text(json.dumps({"before": original}) + "\n")
        except OSError as error:
            raise NetworkError(
                f"write {self._state_file}: {error.strerror}; fairwayd keeps there what forwarding was before"
            ) from error


def needed_by_others(*, ipv6: bool) -> str:
    """Returns why other programs need forwarding, or "" if they do not.

    Docker and VPNs enable forwarding once and never check again. An interface needs IPv6 forwarding if it has a global
    address.
    """
    with Netlink(NETLINK_ROUTE) as netlink:
        links = filter(None, map(read_link, netlink.dump(list_links())))
        forwarding_links = {link.name for link in links if link.kind in _FORWARDING_KINDS}
    if ipv6:
        forwarding_links &= _with_ipv6_address()
    if forwarding_links:
        return f"interface {min(forwarding_links)} needs it"
    for folder in _SYSCTL_FOLDERS:
        for path in sorted(folder.glob("*.conf")):
            with contextlib.suppress(OSError):
                if _SYSCTLS[ipv6].search(path.read_text(errors="replace")):
                    return f"{path} turns it on"
    return ""


def _with_ipv6_address() -> set[str]:
    """Returns the interfaces with a global IPv6 address."""
    try:
        lines = [line.split() for line in _IPV6_ADDRESSES.read_text().splitlines()]
    except FileNotFoundError:  # no IPv6 here
        return set()
    return {line[5] for line in lines if line[3] == _GLOBAL}


def _accept_ra_files() -> list[Path]:
    """Returns the `accept_ra` files that are set to 1, including the default for new interfaces."""
    paths = _IPV6_SETTINGS.glob("*/accept_ra")
    return [path for path in paths if path.parent.name != "all" and _read(path) == _ACCEPT_RA]


def _read(path: Path) -> str:
    try:
        return path.read_text().strip()
    except FileNotFoundError:
        if path in (_IPV4, _IPV6):
            raise NetworkError(f"read {path}: there is no such file; is /proc mounted?") from None
        return ""  # its interface has just gone
    except OSError as error:
        raise NetworkError(f"read {path}: {error.strerror}") from error


def _write(path: Path, value: str) -> None:
    try:
        path.write_text(value)
    except FileNotFoundError:
        return  # its interface has just gone
    except OSError as error:
        raise NetworkError(
            f"write {value} to {path}: {error.strerror}; run `echo {value} > {path}` or let fairwayd write there"
        ) from error
