"""Imports pyroute2's message classes as a codec. The sockets are our own (`net/netlink/socket.py`).

`import pyroute2` loads the whole library (its database, IPVS, 9P, ...) and adds 8.4 MB to fairwayd. The classes need
none of that, so they are imported under a temporary empty package of that name, for 1.6 MB and 50 ms. A later `import
pyroute2` still gets the whole library.

pyroute2 takes 0.05 to 0.3 ms per message, and our own packing 0.004 to 0.05 ms. So pyroute2 handles the rare messages:
the tunnel's link, and nftables tables, chains and sets. Messages that come in thousands or for every container are
packed directly (`routes.py`, `links.py`, `net/nftables/messages.py`).
"""

from __future__ import annotations

import importlib.util
import struct
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib.machinery import ModuleSpec
from typing import Any, ClassVar

from net.netlink.socket import Reply

_PACKAGE = "pyroute2"
_HEADER_BYTES = 16


@contextmanager
def _without_package_init() -> Iterator[None]:
    """Lets submodules be imported while the package's own `__init__` is not run."""
    package_spec = importlib.util.find_spec(_PACKAGE) if _PACKAGE not in sys.modules else None
    if package_spec is None:
        yield
        return
    empty_spec = ModuleSpec(_PACKAGE, None, is_package=True)
    empty_spec.submodule_search_locations = package_spec.submodule_search_locations
    sys.modules[_PACKAGE] = importlib.util.module_from_spec(empty_spec)
    try:
        yield
    finally:
        del sys.modules[_PACKAGE]


with _without_package_init():
    from pyroute2.netlink import rtnl
    from pyroute2.netlink.marshal import Marshal
    from pyroute2.netlink.nfnetlink import NFNL_SUBSYS_NFTABLES
    from pyroute2.netlink.nfnetlink import nftsocket as nft
    from pyroute2.netlink.rtnl import fibmsg as rules
    from pyroute2.netlink.rtnl import rt_type
    from pyroute2.netlink.rtnl.fibmsg import fibmsg
    from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg
    from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg
    from pyroute2.netlink.rtnl.ndmsg import ndmsg
    from pyroute2.netlink.rtnl.rtmsg import rtmsg

__all__ = [
    "NFNL_SUBSYS_NFTABLES",
    "LinkEvents",
    "attributes",
    "decode",
    "encode",
    "fibmsg",
    "ifaddrmsg",
    "ifinfmsg",
    "ndmsg",
    "nft",
    "rt_type",
    "rtmsg",
    "rtnl",
    "rules",
]


class LinkEvents(Marshal):  # type: ignore[misc]  # pyroute2 has no types
    """Decodes the kinds of rtnetlink notifications that we subscribe to."""

    msg_map: ClassVar[dict[int, Any]] = {
        rtnl.RTM_NEWLINK: ifinfmsg,
        rtnl.RTM_DELLINK: ifinfmsg,
        rtnl.RTM_NEWADDR: ifaddrmsg,
        rtnl.RTM_DELADDR: ifaddrmsg,
        rtnl.RTM_NEWROUTE: rtmsg,
        rtnl.RTM_DELROUTE: rtmsg,
        rtnl.RTM_NEWNEIGH: ndmsg,
        rtnl.RTM_DELNEIGH: ndmsg,
        rtnl.RTM_NEWRULE: fibmsg,
        rtnl.RTM_DELRULE: fibmsg,
    }


def attributes(*pairs: tuple[str, Any]) -> dict[str, Any]:
    """Returns nested attributes in pyroute2's form."""
    return {"attrs": list(pairs)}


def encode(kind: type[Any], pairs: Sequence[tuple[str, Any]] = (), **fields: int) -> bytes:
    """Encodes a message's fields and attributes. `Netlink` adds the netlink header."""
    message = kind()
    for name, value in fields.items():
        message[name] = value
    message["attrs"] = list(pairs)
    message.encode()
    return bytes(message.data[_HEADER_BYTES:])


def decode(kind: type[Any], reply: Reply) -> Any:
    """Decodes a kernel reply into a pyroute2 message."""
    header = struct.pack("=IHHII", _HEADER_BYTES + len(reply.body), reply.kind, 0, 0, 0)
    message = kind(header + reply.body)
    message.decode()
    return message
