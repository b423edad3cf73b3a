"""Opens TCP connections, sends UDP probes, and asks the kernel about addresses and routes."""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import socket
from collections.abc import Set

import trio

from proto.process.packet_filter import LOAD_BYTE, LOAD_HALF_WORD, accept_only

PROBE_BYTES = 16  # shorter than any WireGuard message
_UDP_HEADER_BYTES = 8
# The EtherType, the length of the IP header, and the offset of the protocol in it.
_IPV4 = (0x0800, 20, 9)
_IPV6 = (0x86DD, 40, 6)
_BACKLOG = 64
_DISCARD_PORT = 9
# <linux/in6.h>, RFC 5014
_IPV6_ADDR_PREFERENCES = 72
_IPV6_PREFER_SRC_PUBLIC = 2


class Sockets:
    """Uses the sockets of the machine that this process runs on."""

    async def connect(self, host: str, port: int) -> trio.SocketStream:
        """Opens a TCP connection. Raises OSError."""
        return await trio.open_tcp_stream(host, port)

    async def listen(self, address: str, port: int) -> trio.SocketListener:
        """Listens on a TCP port. The address "::" means all addresses of both families. Raises OSError."""
        if address == "::" and socket.has_dualstack_ipv6():
            dual_stack_socket = socket.create_server(
                (address, port), family=socket.AF_INET6, backlog=_BACKLOG, dualstack_ipv6=True
            )
            return trio.SocketListener(trio.socket.from_stdlib_socket(dual_stack_socket))
        bind_address = None if address == "::" else address
        return (await trio.open_tcp_listeners(port, host=bind_address, backlog=_BACKLOG))[0]

    async def answers(self, address: str, port: int, timeout_s: float) -> bool:
        """Returns whether the kernel at the IP address accepts or refuses a connection in time.

        The state of its daemon does not matter. The outcome is read after the wait, so an answer counts even if this
        process was not scheduled until then.
        """
        try:
            with socket.socket(_family(address), socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as connection:
                code = connection.connect_ex((address, port))
                if code == errno.EINPROGRESS:
                    with trio.move_on_after(timeout_s):
                        await trio.lowlevel.wait_writable(connection)
                    code = connection.connect_ex((address, port))
        except (ValueError, OSError):
            return False
        return code in (0, errno.ECONNREFUSED, errno.ECONNRESET)

    def send_probe(self, address: str, port: int, probe: bytes) -> None:
        """Sends a datagram of PROBE_BYTES. A failure to send counts as packet loss."""
        with contextlib.suppress(OSError), socket.socket(_family(address), socket.SOCK_DGRAM) as sender:
            sender.sendto(probe, socket.MSG_DONTWAIT, (address, port))

    async def await_probes(self, port: int, probes: Set[bytes], timeout_s: float, *, ipv6: bool) -> set[bytes]:
        """Returns the probes that arrive at the UDP port in time. Needs CAP_NET_RAW.

        It sees them before the host's firewall does, and regardless of who has bound the port.
        """
        ether_type, udp_offset, protocol_offset = _IPV6 if ipv6 else _IPV4
        probe_offset = udp_offset + _UDP_HEADER_BYTES
        arrived_probes = set[bytes]()
        tests = [
            (LOAD_BYTE, protocol_offset, socket.IPPROTO_UDP),
            (LOAD_HALF_WORD, udp_offset + 2, port),
            (LOAD_HALF_WORD, udp_offset + 4, _UDP_HEADER_BYTES + PROBE_BYTES),
        ]
        with socket.socket(
            socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, socket.htons(ether_type)
        ) as packet_socket:
            accept_only(packet_socket, tests, probe_offset + PROBE_BYTES)
            with contextlib.suppress(BlockingIOError):
                while packet_socket.recv(1):  # discards packets from before the filter
                    pass
            with trio.move_on_after(timeout_s):
                while arrived_probes != probes:
                    await trio.lowlevel.wait_readable(packet_socket)
                    arrived_probes |= {packet_socket.recv(probe_offset + PROBE_BYTES)[probe_offset:]} & probes
        return arrived_probes

    def is_own_address(self, address: str) -> bool:
        """Returns whether a socket can be bound to `address`. With ip_nonlocal_bind, that is always true."""
        with socket.socket(_family(address), socket.SOCK_DGRAM) as probe:
            try:
                probe.bind((address, 0))
            except OSError:
                return False
        return True

    def address_towards(self, destination: str) -> str | None:
        """Returns the source address of packets to the IP address `destination`, without sending any.

        Returns None if there is no route from an address that other hosts can use. Prefers a permanent IPv6 address to
        a temporary one.
        """
        with socket.socket(_family(destination), socket.SOCK_DGRAM) as probe:
            try:
                if probe.family == socket.AF_INET6:
                    probe.setsockopt(socket.IPPROTO_IPV6, _IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC)
                probe.connect((destination, _DISCARD_PORT))  # for UDP, this only looks up the route (udp(7))
            except OSError:
                return None
            address = str(probe.getsockname()[0])
        value = ipaddress.ip_address(address)
        return None if value.is_unspecified or value.is_loopback or value.is_link_local else address


def _family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ipaddress.ip_address(address).version == 6 else socket.AF_INET
