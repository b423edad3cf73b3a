"""Lists other programs' packet filters that may drop Fairway's traffic. Never changes them.

Formats: the kernel's `include/uapi/linux/netfilter/nf_tables.h`. This also covers iptables-nft. Legacy iptables keeps
its tables elsewhere, and only their names are cheap to read.
"""

from __future__ import annotations

import struct
from pathlib import Path

from net.netlink.pyroute2 import NFNL_SUBSYS_NFTABLES
from net.netlink.socket import NETLINK_NETFILTER, Netlink, Request, attribute_map, attributes

OURS_PREFIX = "fairway_"
FILTERS_MAX = 20
_GET_CHAIN = (NFNL_SUBSYS_NFTABLES << 8) | 4
_GET_RULE = (NFNL_SUBSYS_NFTABLES << 8) | 7
_HEADER = struct.Struct(">BBH")
_FAMILIES = {1: "inet", 2: "ip", 5: "netdev", 7: "bridge", 10: "ip6"}
_DROP = 0
_LEGACY = (Path("/proc/net/ip_tables_names"), Path("/proc/net/ip6_tables_names"))


def other_filters() -> list[str]:
    """Describes up to FILTERS_MAX chains that drop or reject packets, and legacy iptables tables."""
    with Netlink(NETLINK_NETFILTER) as netlink:
        dropping_chains = _dropping_chains(netlink)
        descriptions = []
        header = _HEADER.pack(0, 0, 0)
        for reply in netlink.dump(Request(_GET_CHAIN, 0, header, "list chains")):
            chain = attribute_map(reply.body, 4)
            family = reply.body[0]
            table = _text(chain[1])
            name = _text(chain[3])
            if table.startswith(OURS_PREFIX):
                continue
            policy = struct.unpack(">I", chain[5])[0] if 5 in chain else None
            if policy == _DROP and 4 in chain:
                descriptions.append(f"table {_FAMILIES.get(family, family)} {table}, chain {name} (policy drop)")
            elif (family, table, name) in dropping_chains:
                descriptions.append(
                    f"table {_FAMILIES.get(family, family)} {table}, chain {name} (has rules that drop)"
                )
    descriptions += [f"iptables-legacy, table {table}" for table in _legacy_tables()]
    return descriptions[:FILTERS_MAX]


def _dropping_chains(netlink: Netlink) -> set[tuple[int, str, str]]:
    chains = set()
    for reply in netlink.dump(Request(_GET_RULE, 0, _HEADER.pack(0, 0, 0), "list rules")):
        rule = attribute_map(reply.body, 4)
        table = _text(rule[1])
        chain = _text(rule[2])
        if not table.startswith(OURS_PREFIX) and any(
            _drops(expression) for _, expression in attributes(rule.get(4, b""))
        ):
            chains.add((reply.body[0], table, chain))
    return chains


def _drops(expression: bytes) -> bool:
    """Returns whether an expression is `reject`, or sets the verdict to drop."""
    fields = attribute_map(expression)
    name = _text(fields.get(1, b""))
    if name == "reject":
        return True
    if name != "immediate":
        return False
    data = attribute_map(attribute_map(fields.get(2, b"")).get(2, b""))
    verdict = attribute_map(data.get(2, b""))
    return 1 in verdict and struct.unpack(">I", verdict[1])[0] == _DROP


def _legacy_tables() -> list[str]:
    names: set[str] = set()
    for path in _LEGACY:
        try:
            names.update(path.read_text().split())
        except OSError:
            continue
    return sorted(names)


def _text(data: bytes) -> str:
    return data.rstrip(b"\0").decode(errors="replace")
