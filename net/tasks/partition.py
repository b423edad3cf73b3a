"""Cuts a task off from the network with an nftables table in its namespace, to simulate a network partition."""

from __future__ import annotations

import secrets
from functools import partial
from pathlib import Path

from net.errors import NetworkError
from net.netlink.namespaces import within_namespace
from net.netlink.socket import NETLINK_NETFILTER, Netlink
from net.nftables import messages
from net.nftables.expressions import DROP, compare, host_word, meta, verdict
from net.nftables.ruleset import INPUT, OUTPUT, Chain, Hook, Rule
from net.nftables.table_messages import new_chain

_META_IIF = 4
_META_OIF = 5
_LOOPBACK_INDEX = 1


def partition(process_id: int) -> int:
    """Drops all but loopback traffic of the process's network until every copy of the returned descriptor is closed.
    Blocking. Raises NetworkError, OSError."""
    namespace = Path(f"/proc/{process_id}/ns/net")
    if namespace.samefile("/proc/self/ns/net"):
        raise NetworkError("the task shares its host's network")
    table = f"fairway_chaos_{secrets.token_hex(4)}"
    requests = [messages.new_owned_table(table)]
    for name, hook, interface in (("input", INPUT, _META_IIF), ("output", OUTPUT, _META_OIF)):
        drop = meta(interface) + compare(host_word(_LOOPBACK_INDEX), unequal=True) + verdict(DROP)
        requests.append(new_chain(table, name, Chain((), Hook("filter", hook, 0))))
        requests.append(messages.new_rule(table, name, Rule("partition", drop)))
    with within_namespace(namespace, partial(Netlink, NETLINK_NETFILTER)) as netlink:
        netlink.transaction(messages.BEGIN, requests, messages.END)
        return netlink.dup_fd()
