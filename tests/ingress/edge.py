"""An app whose routes the tests change, and a client outside the cluster."""

from __future__ import annotations

import contextlib
import http.client
import json
import shutil
import socket
import ssl
import sysconfig
import uuid
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from websockets.sync.client import connect

from net.netlink.namespaces import within_namespace
from tests.system.cluster import Cluster, Failed

HOSTS = ("host-1", "host-2", "host-3")
SECONDS_MAX = 30
# Tasks run this machine's Python, with the packages of the tests.
_FOLDERS = {"/usr": "/usr", "/usr/lib64": "/lib64", sysconfig.get_path("purelib"): "/packages"}
MOUNTS = {source: target for source, target in _FOLDERS.items() if Path(source).exists()}


@dataclass
class Reply:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def __getitem__(self, key):
        """Of what server.py says about the request."""
        if not self.body.startswith(b"{"):
            raise Failed(f"the answer is not from a task: {self.status} {self.body[:200]}")
        return json.loads(self.body)[key]


def service(name, replicas=1, node="", rollout=None, policy=None, **http):
    """Of a Compose file."""
    own = {"http": {"port": 8000, **http}, "rollout": rollout, "policy": policy}
    return {
        "image": "busybox:1",
        "command": ["python3", "-S", "/server.py"],
        "environment": {"NAME": name, "PYTHONPATH": "/packages"},
        "volumes": [f"{source}:{target}:ro" for source, target in MOUNTS.items()],
        "configs": ["server.py"],
        "deploy": {"replicas": replicas, "placement": {"constraints": [f"node.hostname == {node}"] if node else []}},
        "x-fairway": {key: value for key, value in own.items() if value},
    }


class Edge:
    """The app `site` has the services web (a task on each host), other and rpc."""

    def __init__(self, cluster: Cluster):
        self.cluster, self.lab, self.folder = cluster, cluster.lab, cluster.folder
        self.namespace = self.lab.client_namespace(self.lab.client())
        cluster.load_image("busybox")
        for source in MOUNTS:
            cluster.fairway("allow", "mount", source)
        shutil.copy(Path(__file__).with_name("server.py"), self.folder)
        self.ca = self.folder / "cluster-ca.pem"
        self.fetch_ca()

    def fetch_ca(self):
        self.ca.write_text(self.cluster.fairway("route", "ca").stdout)
        self.trust = ssl.create_default_context(cafile=self.ca)

    def compose(self, app, services, secrets=None, configs=None):
        """`secrets` and `configs`: content by name; None: external."""
        project = {"name": app, "services": services, "secrets": {}, "configs": {"server.py": {"file": "server.py"}}}
        for section, files in (("secrets", secrets), ("configs", configs)):
            for name, content in (files or {}).items():
                project[section][name] = {"external": True} if content is None else {"file": name}
                (self.folder / name).write_bytes(content.encode() if isinstance(content, str) else content or b"")
        return json.dumps(project, indent=1).replace("$", "$$")

    def deploy(self, app, services, *options, **files):
        """Returns when every host's proxy has the change, and the tasks that are ready."""
        path = self.folder / f"{app}.json"
        path.write_text(self.compose(app, services, **files))
        self.cluster.fairway("deploy", str(path), *(options or ("--timeout", "100s", "--settle", "0s")))
        self.settle()

    def settle(self):
        """Hosts apply changes in order, so one more that shows tells that all before it are in effect."""
        mark = uuid.uuid4().hex
        marker = service("mark", 0, routes=[{"hosts": "mark.test", "respond": {"status": 200, "text": mark}}])
        self.cluster.deploy(self.compose("mark", {"mark": marker}))
        self.until(
            lambda: all(self.get("http://mark.test/", via=each).body.decode() == mark for each in HOSTS), "applied"
        )

    def site(self, *routes, **http):
        """Routes are of web, and for site.test unless they say otherwise."""
        return {
            "web": service("web", 3, routes=[{"hosts": "site.test", **each} for each in routes], **http),
            "other": service("other"),
            "rpc": service("rpc", protocol="grpc"),
        }

    def serve(self, *routes, secrets=None, configs=None, **http):
        self.deploy("site", self.site(*routes, **http), secrets=secrets, configs=configs)

    def until(self, condition, what):
        def holds():
            try:
                return condition()
            except (OSError, http.client.HTTPException) as error:
                raise Failed(repr(error)) from error

        self.cluster.wait(holds, what)

    def inside(self, work):
        """In the client's network."""
        return within_namespace(self.namespace, work)

    def connect(self, via="host-1", tls_name="", trust=None):
        address = (self.lab.address(via), 443 if tls_name else 80)
        plain = self.inside(lambda: socket.create_connection(address, SECONDS_MAX))
        return (trust or self.trust).wrap_socket(plain, server_hostname=tls_name) if tls_name else plain

    @contextlib.contextmanager
    def open(self, url, method="GET", headers=None, body=None, via="host-1", trust=None):
        """A path alone is one of http://site.test."""
        scheme, _, host, path = (url if "://" in url else f"http://site.test{url}").split("/", 3)
        with contextlib.closing(http.client.HTTPConnection(host)) as connection:
            connection.sock = self.connect(via, host if scheme == "https:" else "", trust)
            connection.request(method, f"/{path}", body, headers or {})
            with connection.getresponse() as response:
                yield response

    def get(self, url, **options) -> Reply:
        with self.open(url, **options) as response:
            return Reply(response.status, response.headers, response.read())

    def at_once(self, count, url, **options) -> list[Reply]:
        with ThreadPoolExecutor(count) as threads:
            return list(threads.map(lambda _: self.get(url, **options), range(count)))

    def certificate(self, name, via="host-1", trust=None) -> bytes:
        with self.connect(via, name, trust) as connection:
            return connection.getpeercert(binary_form=True)

    def wait_for_tls(self, name="site.test", trust=None):
        self.until(lambda: all(self.certificate(name, each, trust) for each in HOSTS), f"{name} has its certificate")

    def websocket(self, name="site.test", via="host-1", trust=None, **options):
        plain = self.inside(lambda: socket.create_connection((self.lab.address(via), 443)))
        return connect(
            f"wss://{name}/", sock=plain, ssl=trust or self.trust, open_timeout=SECONDS_MAX, proxy=None, **options
        )

    def curl(self, *arguments):
        own = ["-sS", "--noproxy", "*", "--connect-to", f"::{self.lab.address('host-1')}:", "--cacert", str(self.ca)]
        return self.lab.run_in("client", ["curl", *own, *arguments]).stdout

    def proxies(self, host) -> list[str]:
        """Process ids, as the host sees them."""
        return self.lab.run_in(host, ["pgrep", "-x", "fairway-proxy"], check=False).stdout.split()

    @contextlib.contextmanager
    def settings(self, host, text):
        """The host's daemon runs with this added to its file."""
        path = self.lab.paths.host_state(host) / "etc/fairwayd.toml"
        before = path.read_text()
        try:
            path.write_text(f"{before}\n{text}\n")
            self.cluster.restart(host)
            yield
        finally:
            path.write_text(before)
            self.cluster.restart(host)
            self.cluster.make_whole()
