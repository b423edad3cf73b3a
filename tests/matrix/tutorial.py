"""The commands of docs/start/tutorial.md, in order, typed on a laptop.

A lab has no internet, so the libraries, the bucket and the webhook are the lab's, the certificate is from the
cluster's CA, and the images are loaded in place of being pulled.
"""

from __future__ import annotations

import json
import re
import sys
import time
from pathlib import Path

from lab.layout import client_address
from lab.trees import SOURCE
from tests.matrix import tutorial_images
from tests.matrix.laptop import Laptop, laptop_and_servers, release
from tests.matrix.versions import versions
from tests.system.cluster import Cluster
from tests.volumes.object_store import KEYS, object_store

PAGE = (SOURCE / "docs/start/tutorial.md").read_text()
FENCE = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
IMAGES = list(dict.fromkeys(re.findall(r"gitea/gitea:[\d.]*\d|postgres:\d+", PAGE)))
SITE = "git.example.com"
RECEIVER = """
import http.server, socketserver
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        with open("alerts", "ab") as file:
            file.write(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()
socketserver.TCPServer(("", 8001), Handler).serve_forever()
"""


def run(debian: str, folder: Path) -> dict[str, str]:
    images = tutorial_images.write(IMAGES, folder)
    with laptop_and_servers(debian, release(folder), folder) as laptop:
        found = versions(laptop.lab, "host-1", "runc")
        laptop.offer_libraries()
        follow(laptop, images)
        return found


def follow(laptop: Laptop, images: list[Path]) -> None:
    folder, commands = laptop.folder, re.findall(r"(?m)^    (\S.*)", FENCE.sub("", PAGE))
    compose = dict(FENCE.findall(PAGE))["yaml"].replace("tls: letsencrypt", "tls: cluster")
    (folder / "compose.yaml").write_text(compose)
    (folder / "keys.env").write_text("".join(f"{name}={value}\n" for name, value in KEYS.items()))
    with object_store(Cluster(laptop.lab, folder)) as bucket, laptop.serving(sys.executable, "-c", RECEIVER):
        replaced = {
            r"s3:s3\.example\.com\S*": bucket,
            r"https://hooks\.slack\.com\S*": f"http://{client_address(1)}:8001/",
        }
        total_s = 0.0
        for written in commands:
            if written.startswith("fairway backup target create"):
                for image in images:
                    laptop.type(f"fairway image load {image}")
            elif written == "fairway plan":
                _has_its_user(laptop, "host-1")
                first, later = (name for name in IMAGES if "gitea" in name)
                (folder / "compose.yaml").write_text(compose.replace(first, later))
            elif written.startswith("fairway node rm"):
                replaced["host-3"] = _lose_the_database(laptop)
            line, began_s = written, time.monotonic()
            for pattern, own in replaced.items():
                line = re.sub(pattern, own, line)
            assert "://" not in line.replace(f"://{client_address(1)}", "").replace(bucket, ""), line
            said = laptop.type(line)
            total_s += (took_s := time.monotonic() - began_s)
            print(f"$ {line}  # {took_s:.0f} s\n{said}", end="", flush=True)
        _has_its_user(laptop, next(host for host in laptop.servers.hosts if host != replaced["host-3"]))
        assert (folder / "alerts").read_text()
        print(f"{len(commands)} commands in {total_s:.0f} s")


def _has_its_user(laptop: Laptop, host: str) -> None:
    laptop.type("fairway route ca >ca.pem")
    curl = f"curl -s -m 5 --cacert ca.pem --resolve {SITE}:443:{laptop.lab.address(host)} https://{SITE}"
    laptop.servers.wait(lambda: '"boss"' in laptop.type(f"{curl}/api/v1/users/boss || true"), "Gitea knows its user")


def _lose_the_database(laptop: Laptop) -> str:
    """Cuts the power of its host, whichever that is, and returns the host's name."""
    host = re.findall(r"host-\d", laptop.type("fairway ps gitea/db"))[0]
    laptop.lab.kill(host)

    def is_down() -> bool:
        said = laptop.type(f"fairway node show {host} -o json 2>/dev/null || true")
        return bool(said) and json.loads(said)["node"]["state"] == "down"

    laptop.servers.wait(is_down, f"{host} is down")
    return host
