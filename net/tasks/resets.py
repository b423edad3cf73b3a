"""Resets the connections of a task's clients from within its network namespace (SOCK_DESTROY of sock_diag(7)).

Both ends notice, so the server also ends the sessions of clients whose host has already forgotten the connection.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

from net.errors import NetworkError
from net.netlink.namespaces import within_namespace
from net.netlink.sock_diag import ESTABLISHED, LISTEN, NETLINK_SOCK_DIAG, destroy_sockets, tcp_sockets
from net.netlink.socket import Netlink


def reset_clients(process_id: int, spared: Collection[str]) -> int:
    """Resets the connections to the namespace's listening ports, and returns their number.

    Skips those from the loopback and from the `spared` addresses. Blocks, and raises NetworkError.
    """
    try:
        netlink = within_namespace(Path(f"/proc/{process_id}/ns/net"), lambda: Netlink(NETLINK_SOCK_DIAG))
    except OSError as error:
        raise NetworkError(f"enter the network namespace of process {process_id}: {error.strerror}") from error
    with netlink:
        sockets = tcp_sockets(netlink, 1 << ESTABLISHED | 1 << LISTEN)
        ports = {connection.port for connection in sockets if connection.state == LISTEN}
        accepted_connections = (
            connection for connection in sockets if connection.state == ESTABLISHED and connection.port in ports
        )
        clients = [
            connection
            for connection in accepted_connections
            if not connection.peer.is_loopback and str(connection.peer) not in spared
        ]
        destroy_sockets(netlink, clients)
    return len(clients)
