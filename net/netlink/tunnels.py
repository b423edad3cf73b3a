"""Encodes VXLAN requests and decodes whole links with pyroute2. It is slow, but only a few such messages are needed."""

from __future__ import annotations

from typing import Any, NamedTuple

from net.netlink.pyroute2 import attributes, decode, encode, ifinfmsg, rtnl
from net.netlink.socket import NLM_F_CREATE, NLM_F_EXCL, Reply, Request

ANY = ("0.0.0.0", "::")  # noqa: S104  # indexed by "is IPv6"
_UP = 1


class Link(NamedTuple):
    """Describes an existing link. The VXLAN fields are 0 or empty for other kinds."""

    number: int
    name: str
    up: bool
    mac: str
    mtu_bytes: int
    kind: str
    vxlan_id: int
    vxlan_port: int
    vxlan_local: str
    vxlan_learning: bool
    settings: dict[int, int]  # per-device IPv4 settings by CONF_ number (net/netlink/links.py)


def new_vxlan(name: str, vxlan_id: int, port: int, local: str, mac: str, mtu_bytes: int) -> Request:
    """Builds a request for a VXLAN device without learning or a default destination. It drops unknown frames."""
    device = attributes(
        ("IFLA_VXLAN_ID", vxlan_id),
        ("IFLA_VXLAN_LOCAL6" if ":" in local else "IFLA_VXLAN_LOCAL", local),
        ("IFLA_VXLAN_LEARNING", 0),
        ("IFLA_VXLAN_PORT", port),
    )
    body = encode(
        ifinfmsg,
        [
            ("IFLA_IFNAME", name),
            ("IFLA_ADDRESS", mac),
            ("IFLA_MTU", mtu_bytes),
            ("IFLA_LINKINFO", attributes(("IFLA_INFO_KIND", "vxlan"), ("IFLA_INFO_DATA", device))),
        ],
    )
    description = f"make VXLAN device {name} (id {vxlan_id}, UDP port {port})"
    return Request(rtnl.RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL, body, description)


def set_vxlan_local(number: int, name: str, vxlan_id: int, local: str, *, ipv6: bool) -> Request:
    """Changes a running device's source address. Empty means any host address of the device's family."""
    pair = ("IFLA_VXLAN_LOCAL6" if ipv6 else "IFLA_VXLAN_LOCAL", local or ANY[ipv6])
    data = attributes(("IFLA_VXLAN_ID", vxlan_id), pair)
    link_info = attributes(("IFLA_INFO_KIND", "vxlan"), ("IFLA_INFO_DATA", data))
    body = encode(ifinfmsg, [("IFLA_LINKINFO", link_info)], index=number)
    return Request(rtnl.RTM_NEWLINK, 0, body, f"set the local address of {name} to {local or 'any'}")


def read_link(reply: Reply) -> Link:
    """Decodes a whole link, which takes 0.3 ms."""
    message = decode(ifinfmsg, reply)
    link_info = message.get_attr("IFLA_LINKINFO")
    kind = (link_info.get_attr("IFLA_INFO_KIND") if link_info else None) or ""
    data = link_info.get_attr("IFLA_INFO_DATA") if kind == "vxlan" else None

    def vxlan_attribute(name: str) -> Any:
        return data.get_attr(f"IFLA_VXLAN_{name}") if data else None

    return Link(
        number=message["index"],
        name=message.get_attr("IFLA_IFNAME") or "",
        up=bool(message["flags"] & _UP),
        mac=message.get_attr("IFLA_ADDRESS") or "",
        mtu_bytes=message.get_attr("IFLA_MTU") or 0,
        kind=kind,
        vxlan_id=vxlan_attribute("ID") or 0,
        vxlan_port=vxlan_attribute("PORT") or 0,
        vxlan_local=vxlan_attribute("LOCAL") or vxlan_attribute("LOCAL6") or "",
        vxlan_learning=bool(vxlan_attribute("LEARNING")),
        settings=_read_settings(message),
    )


def _read_settings(message: Any) -> dict[int, int]:
    """Returns the IPv4 settings by number. pyroute2 lists them in kernel order, after the header field `dummy`."""
    specification = message.get_attr("IFLA_AF_SPEC")
    settings = specification.get_attr("AF_INET") if specification else None
    if not settings:
        return {}
    return {number: settings[name] for number, (name, _) in enumerate(settings.fields) if number and name in settings}
