"""What the tasks of these tests run: HTTP with WebSocket and event streams, or as `rpc` a gRPC health service.

The answer to a request describes it. Headers of the request ask for something else:
X-Status, X-Sleep (seconds), X-Size (bytes), X-Fail-On and X-Sleep-On (a task's name), X-Call (a URL to pass it on to).
"""

import collections
import contextlib
import http.client
import http.server
import json
import os
import signal
import socket
import time
import urllib.parse

TASK = socket.gethostname()
seen = collections.Counter()  # by the header X-Count


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def serve(self):
        asked, size = self.headers, self.read_body()
        seen[asked["x-count"]] += 1
        if self.path == "/verify":
            known = asked["cookie"] == "session=good"
            told = {"X-User": f"anna {asked['x-forwarded-uri']}"} if known else {"Location": "http://login.test/"}
            return self.answer(200 if known else 302, b"", told)
        if asked["x-call"]:
            return self.call(urllib.parse.urlsplit(asked["x-call"]))
        if asked["upgrade"]:
            return self.websocket()
        if self.path.endswith("/events"):
            return self.events()
        if asked["x-sleep-on"] in (None, TASK):
            time.sleep(float(asked["x-sleep"] or 0))
        about = {
            "task": TASK,
            "name": os.environ["NAME"],
            "method": self.command,
            "path": self.path,
            "headers": {name.lower(): ",".join(asked.get_all(name)) for name in asked},
            "body_bytes": size,
            "peer": self.client_address[:2],
            "count": seen[asked["x-count"] or asked["x-counted"]],
            "padding": "x" * int(asked["x-size"] or 0),
        }
        status = 503 if asked["x-fail-on"] == TASK else int(asked["x-status"] or 200)
        return self.answer(status, json.dumps(about).encode(), {"Content-Type": "application/json", "X-Own": "1"})

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = serve

    def read_body(self):
        if not self.headers["transfer-encoding"]:
            return len(self.rfile.read(int(self.headers["content-length"] or 0)))
        total = 0
        while size := int(self.rfile.readline() or b"0", 16):
            total += len(self.rfile.read(size + 2)) - 2
        self.rfile.readline()
        return total

    def answer(self, status, body, headers):
        self.send_response(status)
        for name, value in {"Content-Length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body if self.command != "HEAD" else b"")

    def call(self, url):
        """With the headers that begin with Pass-."""
        headers = {name[5:]: value for name, value in self.headers.items() if name.lower().startswith("pass-")}
        with contextlib.closing(http.client.HTTPConnection(url.netloc, timeout=20)) as other:
            try:
                other.request(self.command, url.path or "/", headers=headers)
                reply = other.getresponse()
                self.answer(reply.status, reply.read(), {})
            except OSError as error:
                self.answer(599, type(error).__name__.encode(), {})

    def events(self):
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n")
        while True:
            self.wfile.write(f"data: {time.time()}\n\n".encode())
            time.sleep(0.2)

    def websocket(self):
        from websockets.frames import Opcode
        from websockets.protocol import SERVER, Protocol
        from websockets.utils import accept_key

        self.close_connection, protocol = True, Protocol(SERVER)
        self.wfile.write(
            b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            + f"Sec-WebSocket-Accept: {accept_key(self.headers['sec-websocket-key'])}\r\n\r\n".encode()
        )
        while not protocol.close_rcvd and (data := self.rfile.read1()):
            protocol.receive_data(data)
            for frame in protocol.events_received():
                if frame.opcode is Opcode.TEXT:
                    protocol.send_text(frame.data)
            self.wfile.write(b"".join(protocol.data_to_send()))

    def log_message(self, *_):
        pass


class Server(http.server.ThreadingHTTPServer):
    address_family = socket.AF_INET6
    request_queue_size = 1024

    def server_bind(self):
        self.socket.bind(self.server_address)  # without looking up its own name


def serve_grpc():
    from concurrent.futures import ThreadPoolExecutor

    import grpc
    from grpc_health.v1 import health, health_pb2_grpc

    server = grpc.server(ThreadPoolExecutor(4))
    health_pb2_grpc.add_HealthServicer_to_server(health.HealthServicer(), server)
    server.add_insecure_port("[::]:8000")
    server.start()
    server.wait_for_termination()


def serve_tls(pem):
    import ssl
    import threading

    server, context = Server(("::", 8443), Handler), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem)
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()


if __name__ == "__main__":
    if "TLS_PEM" in os.environ:
        serve_tls(os.environ["TLS_PEM"])
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    serve_grpc() if os.environ["NAME"] == "rpc" else Server(("::", 8000), Handler).serve_forever()
