"""Helpers for tests of the certificates that a host presents."""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable

import trio
from cryptography import x509

from daemon.node.identity.tls import NodeTls

DEADLINE_S = 60


def within_deadline(main: Callable[[], Awaitable[None]]) -> None:
    async def bounded() -> None:
        with trio.fail_after(DEADLINE_S):
            await main()

    trio.run(bounded)


async def serial_shown(tls: NodeTls, context: ssl.SSLContext) -> int:
    """A handshake over loopback with a server of `tls`; the serial of the certificate that it shows."""
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    failures: list[BaseException] = []

    async def serve() -> None:
        stream = trio.SSLStream(await listeners[0].accept(), tls.server_context(), server_side=True)
        try:
            await stream.do_handshake()
            await stream.send_all(tls.peer_node_id(stream.getpeercert(binary_form=True)).encode())
        except (trio.BrokenResourceError, ValueError) as error:
            failures.append(error)
        await trio.aclose_forcefully(stream)

    async with trio.open_nursery() as nursery, listeners[0]:
        nursery.start_soon(serve)
        port = listeners[0].socket.getsockname()[1]
        client = trio.SSLStream(await trio.open_tcp_stream("127.0.0.1", port), context)
        try:
            await client.do_handshake()
            serial = x509.load_der_x509_certificate(client.getpeercert(binary_form=True)).serial_number
            # TLS 1.3: only data from the server shows that it took our certificate.
            if await client.receive_some(26) == b"":
                raise ConnectionError("the server ended the connection")
        finally:
            await trio.aclose_forcefully(client)
    if failures:
        raise failures[0]
    return int(serial)
