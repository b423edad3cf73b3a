"""Asks the kernel whether an address is one of this host's."""

from __future__ import annotations

import socket
import struct

from proto.rules.addresses import address_in

# <linux/rtnetlink.h>
_RTM_NEWROUTE = 24
_RTM_GETROUTE = 26
_NLM_F_REQUEST = 1
_RTA_DST = 1
_RTN_LOCAL = 2
_RTN_BROADCAST = 3
_RTN_ANYCAST = 4
_RTN_MULTICAST = 5
_REQUEST = struct.Struct("IHH8xBB10xHH")  # nlmsghdr, rtmsg, and the header of one attribute
_ANSWER = struct.Struct("4xH10x7xB")  # the types of the message and of its route
_ANSWER_BYTES_MAX = 4096


def reaches_this_host(text: str) -> bool:
    """Returns whether packets to a resolved address are delivered locally.

    It sends no packet, and does not block. Raises OSError.
    """
    address = address_in(text)
    if address is None or address.is_loopback or address.is_unspecified:
        return True
    packed = address.packed
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    size = len(packed)
    request = _REQUEST.pack(_REQUEST.size + size, _RTM_GETROUTE, _NLM_F_REQUEST, family, 8 * size, 4 + size, _RTA_DST)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE) as kernel:
        kernel.send(request + packed)
        message_type, route_type = _ANSWER.unpack_from(kernel.recv(_ANSWER_BYTES_MAX))
    return message_type == _RTM_NEWROUTE and route_type in (_RTN_LOCAL, _RTN_BROADCAST, _RTN_ANYCAST, _RTN_MULTICAST)
