"""Backends of the lone proxy that speak TLS, HTTP/2 or no HTTP at all."""

from __future__ import annotations

import contextlib
import socketserver
import ssl
import tempfile
from concurrent.futures import ThreadPoolExecutor

import grpc

from daemon.network.ingress.certificates.issuing import server_certificate
from proto.process import clock

METHOD = "/test.Echo/Say"


class Lines(socketserver.StreamRequestHandler):
    """Speaks first, with its address; repeats each line; says bye when the client has sent all."""

    def handle(self):
        with contextlib.suppress(OSError):
            self.wfile.write(f"{self.connection.getsockname()[0]}\n".encode())
            for line in self.rfile:
                self.wfile.write(line)
            self.wfile.write(b"bye\n")


def with_tls(lone, handler, name: str, seen: list | None = None, proxied: bool = False, pem: bytes = b""):
    """Its certificate is for `name`, or `pem`. `seen` gets the server name of each handshake;
    with `proxied`, the line of the PROXY protocol before it."""
    seen = [] if seen is None else seen
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_alpn_protocols(["http/1.1", "lines"])
    context.sni_callback = lambda _socket, asked, _context: seen.append(asked)
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(pem or b"".join(server_certificate(lone.authority, name, clock.unix_ms())))
        context.load_cert_chain(file.name)

    def serve(connection, client, server):
        if proxied:
            with connection.makefile("rb", 0) as stream:
                seen.append(stream.readline().decode())
        with contextlib.suppress(OSError), context.wrap_socket(connection, server_side=True) as secured:
            handler(secured, client, server)

    return serve


@contextlib.contextmanager
def grpc_server(lone, port: int, name: str = ""):
    """Repeats the message. `name`: of its certificate; none: without TLS."""
    service, method = METHOD.split("/")[1:]
    methods = {method: grpc.unary_unary_rpc_method_handler(lambda message, _: message)}
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool, [grpc.method_handlers_generic_handler(service, methods)])
        address = f"{lone.address('web')}:{port}"
        if name:
            chain, key = server_certificate(lone.authority, name, clock.unix_ms())
            lone.inside(lambda: server.add_secure_port(address, grpc.ssl_server_credentials([(key, chain)])))
        else:
            lone.inside(lambda: server.add_insecure_port(address))
        server.start()
        try:
            yield
        finally:
            server.stop(0).wait()
