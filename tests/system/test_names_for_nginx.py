"""Debian's nginx and glibc find backends as they do in Docker, and also one that listens only on IPv6."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from lab import debian_packages
from lab.images import ARCHITECTURE, base_root
from lab.oci_archive import ImageSettings, archive
from tests.system.cluster import Cluster, run_in_task
from tests.system.conftest import make_lab

pytestmark = pytest.mark.lab

CONFIGURATION = """
user root;
events {}
http {
    access_log off;
    server {
        listen 80;
        location /fixed { proxy_pass http://web:8000; }
        location /six { proxy_pass http://six:8000; }
        location /resolved { resolver 127.0.0.11; resolver_timeout 3s; set $to http://web.site:8000; proxy_pass $to; }
    }
}
"""
# It listens once it is told to, and answers with the number of requests that it has failed.
BACKEND = """
import os, socket, sys, time
while not os.path.exists("/dev/shm/listen"):
    time.sleep(0.05)
server = socket.create_server(("::", 8000), family=socket.AF_INET6, dualstack_ipv6=sys.argv[1] == "both")
failed = 0
while True:
    with server.accept()[0] as client:
        if b"fail" in client.recv(4096):
            failed += 1
        else:
            client.sendall(b"HTTP/1.0 200 OK\\r\\n\\r\\n%d" % failed)
"""


def nginx_image(folder: Path) -> Path:
    root, tree = base_root(), debian_packages.unpack_packages("nginx", ["nginx", "zlib1g"])
    debian_packages.add_program(root, tree / "usr/sbin/nginx", "usr/bin/nginx", tree)
    root.add_text("etc/nginx/nginx.conf", CONFIGURATION)
    root.folders.update(dict.fromkeys(("run", "var/lib/nginx", "var/log/nginx"), 0o755))
    settings = ImageSettings("front:1", ("nginx", "-g", "daemon off;"), architecture=ARCHITECTURE)
    (file := folder / "front.tar").write_bytes(archive(settings, root))
    return file


def backend(families: str) -> dict[str, object]:
    return {"image": "shop-api:1", "init": True, "entrypoint": ["python3", "-c", BACKEND, families]}


def get(cluster: Cluster, path: str) -> str:
    return run_in_task(cluster, "site/front", "sh", "-c", f"wget -qO- http://127.0.0.1/{path} 2>&1; true").strip()


def first_family(cluster: Cluster) -> str:
    """Returns what a client without a fallback connects with."""
    script = "import socket; print(socket.getaddrinfo(b'six', 8000)[0][0].name)"
    return run_in_task(cluster, "site/web", "python3", "-c", script).strip()


def test_nginx_sees_one_server_for_a_name_and_reaches_every_backend(tmp_path: Path) -> None:
    with make_lab(1) as lab:
        cluster = Cluster(lab, tmp_path)
        cluster.fairway("image", "load", str(nginx_image(tmp_path)))
        cluster.load_image("shop-api")
        front = {"image": "front:1", "expose": ["80"], "dns": "127.0.0.11"}
        services = {"front": front, "web": backend("both"), "six": backend("ipv6")}
        cluster.deploy(json.dumps({"name": "site", "services": services}))

        run_in_task(cluster, "site/web", "touch", "/dev/shm/listen")
        cluster.wait(lambda: get(cluster, "resolved") == "0", "nginx resolves a name at Docker's address")
        for failed, path in enumerate(("fixed", "resolved"), 1):
            assert "502" in get(cluster, f"{path}/fail")
            assert get(cluster, path) == str(failed)
        assert "Address: fd" in run_in_task(cluster, "site/front", "nslookup", "-type=AAAA", "web.site")
        assert first_family(cluster) == "AF_INET"

        run_in_task(cluster, "site/six", "touch", "/dev/shm/listen")
        cluster.wait(lambda: get(cluster, "six") == "0", "nginx reaches a server that began to listen after it")
        cluster.wait(lambda: first_family(cluster) == "AF_INET6", "other clients of that server try IPv6 first")
