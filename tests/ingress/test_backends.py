"""Protocols of ports, TCP routes and the loss of a counter, on whole hosts."""

from __future__ import annotations

import http.client
import json
import ssl
import uuid
from collections import Counter

import pytest

from daemon.node.identity.certificates import certificate_pem
from tests.ingress.authorities import OWN, own_pem
from tests.ingress.edge import HOSTS, service

pytestmark = [pytest.mark.lab, pytest.mark.release]


def test_tcp_routes_and_https_backends_reach_tasks_and_outlast_changes(edge):
    def services(*first):
        routes = [
            *first,
            {"name": "through", "hosts": "through.test", "port": 8443, "tcp": "passthrough"},
            {"hosts": "ended.test", "tls": "cluster", "tcp": "terminate"},
            {"hosts": "secure.test", "port": 8443, "protocol": "https", "backend_tls": trusted},
        ]
        web = service("web", routes=routes) | {"secrets": ["own.pem"]}
        web["environment"]["TLS_PEM"] = "/run/secrets/own.pem"
        return {"web": web}

    def asked(connection):
        connection.sendall(b"GET / HTTP/1.1\r\nHost: any\r\n\r\n")
        response = http.client.HTTPResponse(connection)
        response.begin()
        return json.loads(response.read())["name"]

    pem, trusted = own_pem("through.test"), {"ca": "own-ca", "server_name": "through.test"}
    files = {"secrets": {"own.pem": pem}, "configs": {"own-ca": certificate_pem(OWN.certificate).decode()}}
    trust = ssl.create_default_context(cadata=files["configs"]["own-ca"])
    edge.deploy("ports", services(), **files)
    try:
        edge.wait_for_tls("ended.test")
        edge.wait_for_tls("through.test", trust)
        edge.until(lambda: all(edge.get("http://secure.test/", via=each).status == 200 for each in HOSTS), "HTTPS")
        with edge.connect("host-2", "through.test", trust) as through, edge.connect("host-3", "ended.test") as ended:
            assert (asked(through), asked(ended)) == ("web", "web")
            edge.deploy("ports", services({"hosts": "more.test", "tls": "cluster"}), **files)
            assert (asked(through), asked(ended)) == ("web", "web")
        row = next(each for each in edge.cluster.fairway("route", "ls").stdout.splitlines() if "through.test" in each)
        assert row.split() == ["through.test", "TCP", "ports/web/through", "web", "(1", "ready)", "passthrough"]
        assert "TCP to web (1 ready)" in edge.cluster.fairway("route", "test", "https://through.test").stdout
    finally:
        edge.cluster.remove("ports")


def test_another_host_counts_when_the_counter_loses_power(edge):
    def passed(*hosts):
        key = {"Key": uuid.uuid4().hex}
        return Counter(edge.get("http://limit.test/", headers=key, via=each).status for each in hosts * 3)[200]

    limit = {"requests": 2, "per": "1h", "by": "header:Key", "scope": "cluster"}
    edge.deploy(
        "limit", {"web": service("web", 0, routes=[{"hosts": "limit.test", "rate_limit": limit, "respond": 200}])}
    )
    try:
        edge.until(lambda: passed(*HOSTS) == 2, "one host counts for all")
        edge.lab.kill("host-1")
        edge.cluster.wait(lambda: passed("host-2", "host-3") == 2, "another host counts")
        assert passed("host-2", "host-3") == 2
    finally:
        edge.cluster.make_whole()
    edge.until(lambda: passed(*HOSTS) == 2, "all three agree again")
    edge.cluster.remove("limit")
