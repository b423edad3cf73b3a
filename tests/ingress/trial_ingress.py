"""What takes minutes, or a browser: `./run test -s tests/ingress/trial_ingress.py`.

It needs Debian's chromium, wrk and nghttp2-client.
"""

from __future__ import annotations

import contextlib
import re
import ssl
import time

import pytest

from tests.ingress.authorities import TRUST_OWN, own_pem
from tests.ingress.edge import HOSTS, SECONDS_MAX, service
from tests.ingress.updates import update_under_load
from tests.system.cluster import steady_load

pytestmark = pytest.mark.lab

CHANGES = 1_000
PAGE = """<body><script>
for (const path of ["shared", "private"]) {
  const request = new XMLHttpRequest();
  try { request.open("PUT", `https://api.test/${path}`, false); request.send(); } catch (error) {}
  document.write(`[${location.href} ${path} ${request.status}]`);
}
</script>"""


def test_a_browser_follows_redirects_and_obeys_cors(edge, tmp_path):
    edge.serve(
        {"tls": "cluster", "redirect": {"path": "/page"}},
        {"path": "/page", "respond": {"status": 200, "page": "page"}},
        {"hosts": "api.test", "tls": "cluster", "cors": {"origins": "https://other.test", "methods": "PUT"}},
        {"hosts": "api.test", "path": "/shared", "cors": {"origins": "https://site.test", "methods": "PUT"}},
        configs={"page": PAGE},
    )
    for name in ("site.test", "api.test"):
        edge.wait_for_tls(name)
    flags = "headless no-sandbox disable-gpu disable-background-networking no-proxy-server ignore-certificate-errors"
    names = f"--host-resolver-rules=MAP *.test {edge.lab.address('host-2')}, MAP * ~NOTFOUND"
    command = ["chromium", *(f"--{each}" for each in flags.split()), names, f"--user-data-dir={tmp_path}", "--dump-dom"]
    shown = edge.lab.run_in("client", [*command, "http://site.test/"], timeout_seconds=180).stdout
    assert "[https://site.test/page shared 200][https://site.test/page private 0]" in shown


def test_load_generators_get_only_answers(edge):
    edge.serve({"tls": "cluster", "allow_http": True})
    edge.wait_for_tls()
    address = edge.lab.address("host-1")
    said = edge.lab.run_in(
        "client", ["wrk", "-d3", "--timeout=30s", "-H", "Host: site.test", f"http://{address}/"]
    ).stdout
    assert int(re.search(r"(\d+) requests in", said)[1]) and "Non-2xx" not in said and "errors" not in said
    said = edge.lab.run_in(
        "client", ["h2load", "-n1000", "-c4", "-m4", f"--connect-to={address}", "https://site.test/"]
    ).stdout
    assert "protocol: h2" in said and "1000 2xx" in said


def test_updates_at_200_requests_a_second(edge):
    update_under_load(edge, rate=200)


def test_an_update_in_the_mesh_fails_no_request(edge):
    address = edge.lab.address("host-1")
    edge.deploy("meshed", {"web": service("old", 3, routes=[address], mesh=True)})
    with steady_load(edge.cluster, f"http://{address}/", rate=200) as finish:
        edge.deploy("meshed", {"web": service("new", 3, routes=[address], mesh=True)})
        result = finish()
    edge.cluster.remove("meshed")
    assert result["failed"] == 0, result["reasons"]
    print(result["ok"], "requests, none failed")  # noqa: T201


def test_streams_outlive_a_thousand_changes(edge):
    """Of their own route, of other host names with certificates, of their certificate, and of their service's tasks."""

    def project(number, replicas):
        filters = {"adaptive_concurrency": True, "min_success_rate": "50%", "rate_limit": 1000, "compress": True}
        own = {
            "hosts": "long.test",
            "tls": {"certificate": "long"},
            "response_headers": {"set": {"N": number}},
            **filters,
        }
        return {"web": service("web", replicas, "host-1", routes=[own, {"hosts": f"n{number}.test", "tls": "cluster"}])}

    def change(number, replicas):
        edge.cluster.deploy(edge.compose("long", project(number, replicas), secrets={"long": None}))
        shown = lambda host: edge.get("https://long.test/", via=host, trust=TRUST_OWN).headers["n"]  # noqa: E731
        edge.until(lambda: all(shown(host) == str(number) for host in HOSTS), "all hosts have it")

    edge.cluster.fairway("secret", "create", "long", "-", text_in=own_pem("long.test"))
    change(0, replicas := 1)
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(edge.websocket("long.test", host, TRUST_OWN)) for host in HOSTS]
        events = stack.enter_context(edge.open("https://long.test/events", trust=TRUST_OWN))
        for number in range(1, CHANGES + 1):
            if number % 4 == 0:
                edge.cluster.fairway("secret", "rotate", "long", "-", text_in=(pem := own_pem("long.test")))
            else:
                change(number, replicas := 3 - replicas if number % 20 == 1 else replicas)
        edge.until(lambda: ssl.DER_cert_to_PEM_cert(edge.certificate("long.test", trust=TRUST_OWN)) in pem, "the last")
        ended = time.time()
        for socket in sockets:
            socket.send("still here")
            assert socket.recv(SECONDS_MAX) == "still here"
        assert any(float(line.split()[1]) > ended for line in events if line.strip())
    print("KiB of memory:", edge.lab.run_in("host-1", ["ps", "-C", "fairway-proxy", "-o", "rss="]).stdout)  # noqa: T201
    edge.cluster.remove("long")
