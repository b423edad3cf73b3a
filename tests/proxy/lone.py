"""One real Envoy with the product's own plan, in a network namespace, without a daemon or containers.

Each service has one task: an address on the namespace's loopback, at which a test may run any server.
"""

from __future__ import annotations

import contextlib
import dataclasses
import http.client
import itertools
import os
import signal
import socket
import socketserver
import ssl
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from daemon.network.ingress.certificates.issuing import server_certificate, workload_identity
from daemon.node.config.sections import ProxyConfig
from daemon.node.identity.certificates import CertificateAuthority, certificate_pem
from net.model import MESH_IN_PORT, MESH_OUT_PORT
from net.netlink.namespaces import within_namespace
from net.proxy.model import INGRESS, DesiredProxy, ProxySettings, SecretName, mesh_port, spiffe_id
from net.proxy.plan import plan
from net.proxy.planned_hosts import PlannedHosts
from net.proxy.process import OWN_LOG
from net.proxy.proxy import Proxy
from proto import objects_pb2 as objects
from proto.http_pb2 import Certificate, ProxySecret
from proto.process import clock
from spec.app import DEFAULT_TENANT, check_app, read_app
from spec.http.files import proxy_files
from spec.problems import Diagnostics
from tests.ingress.edge import Reply
from tests.net.held_namespaces import HeldNamespaces
from tests.proxy.echo import Echo

APP, CLUSTER_ID, PORT = "site", "lone", 8000
PROXY, TUNNEL = "127.0.0.1", "127.3.0.1"
CLIENTS = ("192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24")  # a connection may come from any of these
SECONDS_MAX = 20


class Lone:
    def __init__(self, folder: Path, namespace: Path, stack: contextlib.ExitStack):
        self.namespace, self.ca = namespace, folder / "ca.pem"
        self.settings = self._defaults = ProxySettings(folder / "proxy", folder / "logs", ProxyConfig.user_id)
        self.settings.folder.mkdir(mode=0o755)
        self.authority = CertificateAuthority.create(CLUSTER_ID, clock.unix_ms())
        self.ca.write_bytes(certificate_pem(self.authority.certificate))
        self.proxy = Proxy(self.settings)
        self._numbers: dict[str, int] = {}
        self._secrets: dict[SecretName, bytes] = {}
        self._issued = cache(self._issue)
        self._redirects, self._hosts = "", PlannedHosts()
        stack.callback(lambda: self.proxy.envoy.stop())
        stack.callback(lambda: self.proxy.passwords.stop())
        routes = "".join(f"route add local {each} dev lo\n" for each in CLIENTS)
        self.run("ip", "-batch", "-", input=f"link set lo up\n{routes}")
        stack.enter_context(self.backend(Echo, port=PORT))

    def address(self, service: str) -> str:
        """Of its task."""
        return f"127.1.0.{self._numbers.setdefault(service, len(self._numbers) + 1)}"

    def vip(self, service: str) -> str:
        return self.address(service).replace("127.1.", "127.2.")

    def serve(self, *routes, secrets=None, configs=None, settings=None, **http):
        """Routes of the service web, for site.test unless they say otherwise. `http`: its other keys."""
        web = {"port": PORT, "routes": [{"hosts": "site.test", **each} for each in routes], **http}
        self.deploy({"web": web}, secrets=secrets, configs=configs, settings=settings)

    def deploy(self, services, secrets=None, configs=None, settings=None, **desired):
        """Replaces everything. `services`: x-fairway.http by name; `secrets`, `configs`: content by name;
        `settings`: fields of ProxySettings; `desired`: fields of DesiredProxy."""
        self.apply(dataclasses.replace(self.desired(services, secrets, configs), **desired), **(settings or {}))

    def desired(self, services, secrets=None, configs=None) -> DesiredProxy:
        return self.desired_of(self._app(services, {"secrets": secrets or {}, "configs": configs or {}}))

    def desired_of(self, app) -> DesiredProxy:
        """Of an AppSpec."""
        fronts = self._frontends(app)
        members = {each.service_id: [self.address(each.service)] for each in fronts if each.http.HasField("mesh")}
        hosts = {host for each in fronts for route in each.http.routes if route.tls.issuer for host in route.hosts}
        for each in (None, *fronts):
            name = SecretName(ProxySecret.KIND_IDENTITY, each.service_id if each else INGRESS)
            if name not in self._secrets:
                self._secrets[name] = workload_identity(self.authority, spiffe_id(CLUSTER_ID, each), clock.unix_ms())
        return DesiredProxy(
            fronts,
            self._secrets.get,
            endpoints={
                each.service_id: [objects.Endpoint(address=self.address(each.service), ready=True)] for each in fronts
            },
            certificates={host: self._issued(host) for host in hosts},
            cluster_id=CLUSTER_ID,
            ca_pem=self.ca.read_text(),
            tunnel_address=TUNNEL,
            counters=[TUNNEL],
            members=members,
            allowed_calls=frozenset(itertools.product(members, members)),
        )

    def apply(self, desired: DesiredProxy, **settings) -> None:
        """Returns when it is in effect. Other settings start a new Envoy."""
        wanted = dataclasses.replace(self._defaults, **settings)
        if wanted != self.settings:
            self.proxy.envoy.stop()
            self.settings, self.proxy = wanted, Proxy(wanted)
        self.redirect(desired)
        configuration = plan(desired, wanted, self._hosts)
        assert configuration == plan(desired, wanted), "what was kept of the plan before is outdated"
        try:
            self.inside(lambda: self.proxy.apply(configuration))
            assert not self.proxy._not_taken(configuration.keys)  # the product does not wait for keys
        except Exception as error:
            error.add_note(self.log()[-3000:])
            raise

    def log(self, name: str = OWN_LOG) -> str:
        path = self.settings.log_folder / name
        return path.read_text() if path.exists() else ""

    def inside(self, work):
        """Sockets, threads and processes that `work` makes are in the namespace."""
        return within_namespace(self.namespace, work)

    def run(self, *command, **options) -> str:
        options = {"capture_output": True, "text": True, "timeout": SECONDS_MAX, **options}
        done = self.inside(lambda: subprocess.run(command, check=False, **options))
        assert not done.returncode, done.stderr
        return done.stdout

    def curl(self, *arguments) -> str:
        own = ["-sS", "--noproxy", "*", "--connect-to", f"::{PROXY}:", "--cacert", str(self.ca)]
        return self.run("curl", *own, *arguments)

    @contextlib.contextmanager
    def backend(self, handler, port: int, service: str = "", address: str = "") -> Iterator[socketserver.TCPServer]:
        """Runs a handler of socketserver at the address of a service's task, at `address`, or at all."""
        with self.inside(lambda: _Server((self.address(service) if service else address, port), handler)) as server:
            self.inside(threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start)
            try:
                yield server
            finally:
                server.shutdown()

    @contextlib.contextmanager
    def starved(self) -> Iterator[None]:
        """Lets Envoy run for only 2 % of the first three seconds, as on an overloaded host."""
        pid, done = self.proxy.envoy._record.processes[-1][0], threading.Event()

        def throttle():
            for _ in range(30):
                if done.wait(0.002):
                    return
                os.kill(pid, signal.SIGSTOP)
                time.sleep(0.1)
                os.kill(pid, signal.SIGCONT)

        thread = threading.Thread(target=throttle)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def dial(self, address: str, port: int, source: str = PROXY) -> socket.socket:
        return self.inside(lambda: socket.create_connection((address, port), SECONDS_MAX, (source, 0)))

    def connect(self, tls_name: str = "", source: str = PROXY, alpn: str = "http/1.1") -> socket.socket:
        """To the ingress."""
        if not tls_name:
            return self.dial(PROXY, 80, source)
        trust = ssl.create_default_context(cafile=self.ca)
        trust.set_alpn_protocols([alpn])
        return trust.wrap_socket(self.dial(PROXY, 443, source), server_hostname=tls_name)

    def call(self, caller: str, target: str, port: int = PORT) -> socket.socket:
        """From one member of the mesh to another."""
        return self.dial(self.vip(target), port, self.address(caller))

    def get(self, url, method="GET", headers=None, body=None, source=PROXY, over=None) -> Reply:
        """A path alone is one of http://site.test. `over`: a connection of `call` or `dial`."""
        scheme, _, host, path = (f"http://site.test{url}" if url.startswith("/") else url).split("/", 3)
        with contextlib.closing(http.client.HTTPConnection(host)) as connection:
            connection.sock = over or self.connect(host if scheme == "https:" else "", source)
            connection.request(method, f"/{path}", body, headers or {})
            with connection.getresponse() as response:
                return Reply(response.status, response.headers, response.read())

    def _app(self, services, files):
        project = {
            "name": APP,
            "services": {
                name: {"image": "any:1", "networks": {"default": None}, "x-fairway": {"http": keys}}
                for name, keys in services.items()
            },
            **{kind: {name: {"name": name, "environment": "ANY"} for name in named} for kind, named in files.items()},
        }
        findings = Diagnostics()
        app = read_app(project, findings, {(kind, name): "any" for kind, named in files.items() for name in named})
        for file in app.files:
            content = files["secrets" if file.kind == objects.FILE_KIND_SECRET else "configs"][file.name]
            file.content = content.encode() if isinstance(content, str) else content
        problems = [str(each) for each in (*findings.problems, *check_app(app))]
        assert not problems, problems
        return app

    def _frontends(self, app) -> list[objects.Frontend]:
        for file in app.files:
            self._secrets[SecretName(ProxySecret.KIND_FILE, f"{file.kind}/{file.name}")] = file.content
        for file in (file for spec in app.services.values() for file in proxy_files(spec.http)):
            file.file_id = f"{file.kind}/{file.name}"
        return [
            objects.Frontend(
                service_id=name, service=name, app=APP, tenant=DEFAULT_TENANT, vip=self.vip(name), http=spec.http
            )
            for name, spec in sorted(app.services.items())
        ]

    def _issue(self, host: str) -> Certificate:
        chain, key = server_certificate(self.authority, host, clock.unix_ms())
        issued = Certificate(meta=objects.Meta(id=host, name=host), chain_pem=chain.decode())
        self._secrets[SecretName.of_certificate(issued)] = chain + key
        return issued

    def redirect(self, *hosts: DesiredProxy) -> None:
        """In place of net/firewall/mesh.py, which knows tasks by their interfaces."""
        rules = []
        for host in (each for each in hosts if each.members):
            tasks = ", ".join(itertools.chain(*host.members.values()))
            rules.append(f"ip daddr {{ {tasks} }} tcp dport {MESH_IN_PORT} dnat to {host.tunnel_address}")
            rules += [
                f"ip saddr {{ {tasks} }} ip daddr {{ {each.vip}, {self.address(each.service)} }} "
                f"tcp dport {mesh_port(each)} dnat to {host.tunnel_address}:{MESH_OUT_PORT}"
                for each in filter(mesh_port, host.services)
            ]
        chain = "\n".join(["type nat hook output priority -100", *rules])
        if rules and chain != self._redirects:
            self.run("nft", "-f", "-", input=f"flush ruleset\ntable ip mesh {{\nchain out {{\n{chain}\n}}\n}}\n")
            self._redirects = chain


class _Server(socketserver.ThreadingTCPServer):
    """Its connections end with it, like those of a process. Envoy would reuse them for the next test's requests."""

    allow_reuse_address = daemon_threads = True
    request_queue_size = 256

    def __init__(self, address, handler):
        self._duplicates: dict[socket.socket, socket.socket] = {}  # a handler with TLS detaches the original
        self._lock = threading.Lock()
        super().__init__(address, handler)

    def process_request(self, request, client_address):
        with self._lock:
            self._duplicates[request] = request.dup()
        super().process_request(request, client_address)

    def close_request(self, request):
        with self._lock:
            self._duplicates.pop(request).close()
        super().close_request(request)

    def server_close(self):
        super().server_close()
        with self._lock:
            for each in self._duplicates.values():
                with contextlib.suppress(OSError):  # the other side has reset it
                    each.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def lone_proxy() -> Iterator[Lone]:
    """Envoy starts with the first configuration. Needs root."""
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lone-")))
        folder.chmod(0o755)
        yield Lone(folder, stack.enter_context(HeldNamespaces()).new(), stack)
